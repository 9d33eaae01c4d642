//! The commands of a document, and the comparison of their output.

const KEEPS_RUNNING: &str = "# keeps running";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// Line number in the document, from 1.
    pub(super) line: usize,
    /// Number of headings before the step.
    pub(super) section: usize,
    /// Name before the prompt's `$`. It may be empty.
    pub(super) machine: String,
    pub(super) kind: Kind,
    pub(super) command: String,
    pub(super) expected: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Once,
    /// Runs until the end of its section.
    KeepsRunning,
    /// Is repeated until it succeeds, on the machine of the step before it.
    Until,
}

pub(super) fn steps(text: &str) -> Result<Vec<Step>, String> {
    let mut steps: Vec<Step> = Vec::new();
    let mut block: Option<&str> = None;
    let mut section = 0;
    let mut is_first_line = false;
    for (index, line) in text.lines().enumerate() {
        if let Some(info) = line.trim_start().strip_prefix("```") {
            block = if block.is_some() { None } else { Some(info.trim()) };
            is_first_line = true;
            continue;
        }
        let step = |machine: &str, kind, command: &str| Step {
            line: index + 1,
            section,
            machine: machine.to_owned(),
            kind,
            command: command.trim_end().to_owned(),
            expected: Vec::new(),
        };
        if block == Some("console") {
            if let Some((machine, command)) = prompt(line) {
                steps.push(match command.strip_suffix(KEEPS_RUNNING) {
                    Some(command) => step(machine, Kind::KeepsRunning, command),
                    None => step(machine, Kind::Once, command),
                });
            } else if let Some(last) = steps.last_mut().filter(|_| !is_first_line) {
                match line.strip_prefix("> ") {
                    Some(more) if last.expected.is_empty() => last.command = format!("{}\n{more}", last.command),
                    _ => last.expected.push(line.to_owned()),
                }
            } else {
                return Err(format!("line {}: a console block begins with '$ '", index + 1));
            }
        } else if block.is_none() && line.starts_with('#') {
            section += 1;
        } else if let Some(rest) = line.strip_prefix("<!-- until: ").filter(|_| block.is_none()) {
            let command = rest.strip_suffix("-->").ok_or(format!("line {}: the comment has no end", index + 1))?;
            let until = step(steps.last().map_or("", |last| &last.machine), Kind::Until, command);
            steps.push(until);
        }
        is_first_line = false;
    }
    if block.is_some() { Err("a block has no end".to_owned()) } else { Ok(steps) }
}

/// Splits a line into its machine and its command. Returns `None` for a line of output.
fn prompt(line: &str) -> Option<(&str, &str)> {
    line.split_once("$ ").filter(|(machine, _)| machine.chars().all(|c| c.is_ascii_alphanumeric()))
}

/// Returns true if the output has the expected lines. `...` stands for any lines.
pub(super) fn matches(expected: &[String], printed: &[&str]) -> bool {
    if expected.is_empty() {
        return true;
    }
    lines_match(expected, printed)
}

fn lines_match(expected: &[String], printed: &[&str]) -> bool {
    match expected {
        [] => printed.is_empty(),
        [wild, rest @ ..] if wild.trim() == "..." => {
            (0..=printed.len()).any(|skip| lines_match(rest, &printed[skip..]))
        }
        [line, rest @ ..] => printed.split_first().is_some_and(|(first, others)| {
            line_matches(line.trim_end(), first.trim_end()) && lines_match(rest, others)
        }),
    }
}

/// Returns true if a line has the expected text. `…` stands for any text.
fn line_matches(expected: &str, printed: &str) -> bool {
    match expected.split_once('…') {
        None => expected == printed,
        Some((head, tail)) => printed.strip_prefix(head).is_some_and(|rest| {
            rest.char_indices().map(|(at, _)| at).chain([rest.len()]).any(|at| line_matches(tail, &rest[at..]))
        }),
    }
}

#[test]
fn blocks_become_steps() {
    let text = "```sh\n$ no\n# no\n```\n```console\n$ a \\\n> b\nfor 5$ x\n\nhq$ c  # keeps running\n```\n# Next\n<!-- until: d -->\n";
    let step = |line, section, machine: &str, kind, command: &str, expected: &[&str]| Step {
        line,
        section,
        machine: machine.to_owned(),
        kind,
        command: command.to_owned(),
        expected: expected.iter().map(|e| (*e).to_owned()).collect(),
    };
    let expected = [
        step(6, 0, "", Kind::Once, "a \\\nb", &["for 5$ x", ""]),
        step(10, 0, "hq", Kind::KeepsRunning, "c", &[]),
        step(13, 1, "hq", Kind::Until, "d", &[]),
    ];
    assert_eq!(steps(text).unwrap(), expected);
    for bad in ["```console\nx\n```\n", "```console\n$ x\n", "<!-- until: x\n"] {
        assert!(steps(bad).is_err(), "{bad}");
    }
}

#[test]
fn output_is_compared_with_its_wildcards() {
    let check = |expected: &str, printed: &str| {
        let expected: Vec<String> = expected.lines().map(str::to_owned).collect();
        matches(&expected, &printed.lines().collect::<Vec<_>>())
    };
    assert!(check("a\n...\nz", "a\nz") && check("a\n...\nz", "a\nb\nc\nz") && check("...", ""));
    assert!(check("port … of …!", "port 1 of 2!") && check("", "anything"));
    assert!(!check("a", "a\nb") && !check("a\nb", "a") && !check("a … c", "a b") && !check("a\n...\nz", "a\nb"));
}
