//! Draws tenant files from a seed. They use few names and subjects, so two files move subjects between their streams
//! and consumers.

use std::fmt::Write as _;

use crate::support::initial::Dice;

/// Subjects of streams, each with a name that it takes. The last one overlaps the two before it.
const SUBJECTS: [(&str, &str); 6] =
    [("a", "a"), ("b.>", "b.1"), ("d.*", "d.1"), ("c.x", "c.x"), ("c.y", "c.y"), ("c.*", "c.z")];

#[derive(Debug, Default)]
pub(super) struct File {
    pub(super) text: String,
    /// Names that its streams and buckets store.
    pub(super) names: Vec<String>,
    /// Its streams, each with true for a queue.
    pub(super) streams: Vec<(String, bool)>,
    /// Its consumers with their streams.
    pub(super) consumers: Vec<(String, String)>,
    /// Streams of its buckets.
    pub(super) buckets: Vec<String>,
}

impl File {
    /// Returns a file. With `may_err`, it is now and then one that no tenant can have, or that changes a fixed setting.
    pub(super) fn draw(dice: &mut Dice, may_err: bool) -> Self {
        let errs = |dice: &mut Dice| may_err && dice.below(16) == 0;
        let mut pool = SUBJECTS.to_vec();
        match (errs(dice), dice.below(3)) {
            (true, _) => {}
            (false, 0) => pool.retain(|(subject, _)| !["c.x", "c.y"].contains(subject)),
            (false, _) => pool.retain(|(subject, _)| *subject != "c.*"),
        }
        let mut streams =
            [("log", false), ("jobs", true), ("audit", false), ("tasks", true)].map(|one| (one, Vec::new()));
        let count = if may_err { 4 } else { 3 + dice.below(2) };
        for subject in pool {
            streams[dice.below(count)].1.push(subject);
        }

        let mut file = Self::default();
        let first = dice.below(count);
        for ((name, is_queue), subjects) in (0..count).map(|index| &streams[(first + index) % count]) {
            let own = format!("{name}.own");
            file.names.extend(subjects.iter().map(|(_, name)| (*name).to_owned()).chain([own.clone()]));
            let subjects: Vec<_> = subjects.iter().map(|(subject, _)| *subject).chain([own.as_str()]).collect();
            let is_queue = *is_queue != (errs(dice) && dice.below(4) == 0);
            file.add_stream(dice, name, is_queue, &subjects);
            // The quota has room for six consumers.
            let most = if may_err && *name != "audit" { 2 } else { 1 + usize::from(*name == "jobs") };
            let has_two = most == 2 && subjects.len() > 1 && dice.below(4) > 0;
            let cut = if has_two { 1 + dice.below(subjects.len() - 1) } else { 0 };
            let mut parts = [&subjects[cut..], &subjects[..cut + usize::from(has_two && errs(dice))]];
            if has_two {
                parts.rotate_left(dice.below(2));
                file.add_consumer(dice, name, "two", parts[1]);
            }
            let follows = !has_two && dice.below(3) > 0;
            file.add_consumer(dice, name, "one", if follows { &[] } else { parts[0] });
        }
        file.add_bucket(dice);
        if errs(dice) {
            let mistakes =
                ["name = 'inbox'", "name = 'far'\nsources = ['log@nowhere']", "name = 'big'\nmax_bytes = '9 TiB'"];
            writeln!(file.text, "[[stream]]\n{}", mistakes[dice.below(3)]).unwrap();
        }
        file
    }

    /// Returns true if this file has all that another one has, and of the same kinds.
    pub(super) fn includes(&self, other: &Self) -> bool {
        other.streams.iter().all(|stream| self.streams.contains(stream))
            && other.consumers.iter().all(|consumer| self.consumers.contains(consumer))
    }

    // A key that a file leaves out keeps its value, so a file states each key whose effect is compared.
    fn add_stream(&mut self, dice: &mut Dice, name: &str, is_queue: bool, subjects: &[&str]) {
        let messages = [0, 0, 3, 1000][dice.below(4)];
        let age = ["", "max_age = 0\n", "max_age = '1h'\n", "max_age = '7d'\n"][dice.below(4)];
        let keys = format!("queue = {is_queue}\nmax_messages = {messages}\nsender = {}\n{age}", dice.below(2) == 0);
        writeln!(self.text, "[[stream]]\nname = '{name}'\nsubjects = {subjects:?}\n{keys}").unwrap();
        self.streams.push((name.to_owned(), is_queue));
    }

    fn add_consumer(&mut self, dice: &mut Dice, stream: &str, name: &str, subjects: &[&str]) {
        let subjects = if subjects.is_empty() { String::new() } else { format!("subjects = {subjects:?}\n") };
        let lease = ["", "lease = '10m'\n", "lease = ['10m', '1h']\n"][dice.below(3)];
        let keys = format!("{subjects}{lease}ordered = {}\n", dice.below(3) == 0);
        writeln!(self.text, "[[consumer]]\nstream = '{stream}'\nname = '{name}'\n{keys}").unwrap();
        self.consumers.push((stream.to_owned(), name.to_owned()));
    }

    fn add_bucket(&mut self, dice: &mut Dice) {
        let keys = format!("history = {}\nmax_value_bytes = {}\n", 1 + dice.below(3), [0, 0, 4][dice.below(3)]);
        writeln!(self.text, "[[bucket]]\nname = 'config'\n{keys}").unwrap();
        self.names.push("$KV.config.key".to_owned());
        self.buckets.push("KV_config".to_owned());
    }
}
