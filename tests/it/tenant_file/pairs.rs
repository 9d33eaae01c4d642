//! Applies one drawn file after another, and compares the result with that of the second file alone.
//!
//! `GLOCAL_FILE_SEEDS=A..B` chooses other seeds.

use std::cell::Cell;
use std::time::Duration;

use glocal_client::{Publish, Purge, StreamError};
use serde_json::json;

use super::files::File;
use super::{Ran, Tenant};
use crate::support::initial::Dice;

#[tokio::test(flavor = "multi_thread")]
async fn the_dry_run_is_the_apply_and_the_result_is_that_of_a_new_tenant() {
    let seeds = std::env::var("GLOCAL_FILE_SEEDS").unwrap_or_else(|_| "0..12".to_owned());
    let (first, end) = seeds.split_once("..").expect("GLOCAL_FILE_SEEDS is a range such as 0..100");
    let tenant = Tenant::start().await;
    let (mut applied, mut refused) = (0, 0);
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let mut dice = Dice::new(seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let files = [File::draw(&mut dice, false), File::draw(&mut dice, true)];
        let case =
            format!("GLOCAL_FILE_SEEDS={seed}..{}\n── first\n{}── second\n{}", seed + 1, files[0].text, files[1].text);
        *if tenant.try_pair(&files, &case).await { &mut applied } else { &mut refused } += 1;
    }
    println!("{applied} second files were applied, and {refused} refused");
    assert!(applied + refused < 12 || (applied > 0 && refused > 0), "the seeds must have both kinds of files");
}

impl Tenant {
    /// Returns true if the second file was applied.
    async fn try_pair(&self, [first, second]: &[File; 2], case: &str) -> bool {
        let alone = self.apply_anew(second).await;
        let expected = if alone.is_ok { Some(self.behaviour(second).await) } else { None };
        let ran = self.apply_anew(first).await;
        assert!(ran.is_ok, "{ran:?}\n{case}");

        let before = self.settings().await;
        let dry_run = self.run("alice", "apply --dry-run", &second.text).await;
        assert_eq!(self.settings().await, before, "the dry run has changed something\n{case}");
        let common: Vec<_> = first.names.iter().filter(|name| second.names.contains(name)).collect();
        let applied = self.apply_under_traffic(second, &common, case).await;
        assert_eq!(dry_run.is_ok, applied.is_ok, "{dry_run:?}\n{applied:?}\n{case}");
        if !applied.is_ok {
            assert_eq!(self.settings().await, before, "a refused apply has changed something\n{case}");
            // Only a thing that the second file leaves out, or a fixed setting, can be in the way.
            assert!(!(alone.is_ok && second.includes(first)), "a new tenant takes this file: {applied:?}\n{case}");
            return false;
        }
        assert_eq!(dry_run.differences(), applied.differences(), "{case}");
        assert_eq!(self.run("alice", "diff", &second.text).await.differences(), json!([]), "{case}");
        assert_eq!(Some(self.behaviour(second).await), expected, "{alone:?}\n{case}");
        true
    }

    /// Applies a file to a tenant without streams.
    async fn apply_anew(&self, file: &File) -> Ran {
        for stream in self.streams.list_streams().await.unwrap() {
            self.streams.delete_stream(&stream.config.name).await.unwrap();
        }
        self.run("alice", "apply", &file.text).await
    }

    /// Applies a file while each of these names gets messages all the time. A stream must answer each, if only to say
    /// that it is full.
    async fn apply_under_traffic(&self, file: &File, names: &[&String], case: &str) -> Ran {
        let is_over = Cell::new(false);
        let publish = async |name: &&String| {
            while !is_over.get() {
                let answer = self.streams.publish(Publish::new(name.as_str(), "m")).await;
                assert!(matches!(answer, Ok(_) | Err(StreamError::Refused { .. })), "{name}: {answer:?}\n{case}");
            }
        };
        let apply = async {
            let ran = self.run("alice", "apply --yes", &file.text).await;
            is_over.set(true);
            ran
        };
        tokio::join!(apply, futures_util::future::join_all(names.iter().map(publish))).0
    }

    /// Publishes to each name of a file, and pulls from each of its consumers. Returns what the clients see.
    async fn behaviour(&self, file: &File) -> Vec<String> {
        let streams = || file.streams.iter().map(|(name, _)| name).chain(&file.buckets);
        for stream in streams() {
            self.streams.purge_stream(stream, &Purge::all()).await.unwrap();
        }
        let mut seen = Vec::new();
        for payload in ["1", "2", "longer"] {
            for name in &file.names {
                let stored = self.streams.publish(Publish::new(name.as_str(), payload)).await;
                seen.push(format!(
                    "{name} {payload}: {:?}",
                    stored.map(|stored| stored.stream).map_err(|error| error.kind())
                ));
            }
        }
        for stream in streams() {
            seen.push(format!("{stream} has {}", self.streams.stream_info(stream).await.unwrap().state.messages));
        }
        for (stream, consumer) in &file.consumers {
            let mut pull = self.streams.pull(stream, consumer, 100, Duration::ZERO).await.unwrap();
            while let Some(pulled) = pull.next().await.unwrap() {
                let message = &pulled.message;
                let sender = message.headers().value("Glocal-Sender").map(str::to_owned);
                seen.push(format!(
                    "{stream}/{consumer} gets {} {:?} from {sender:?}",
                    message.subject(),
                    message.payload()
                ));
            }
        }
        seen
    }
}
