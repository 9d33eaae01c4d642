//! `kill -9` while clients publish, pull and acknowledge. `GLOCAL_KILLS` sets the number of rounds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use glocal_client::{Acknowledgement, Pulled, StreamError};
use tokio::task::JoinSet;

use super::{Queue, single};
use crate::support::eventually;
use crate::support::node::{Process, REGION_A};

/// Everything that the clients have seen of one job.
#[derive(Debug, Default)]
struct Job {
    /// Sequence in the answer to the publish, or in a delivery.
    seq: Option<u64>,
    /// Counts of all received deliveries.
    deliveries: Vec<u32>,
    /// True if an acknowledgement may have been valid. Without one, the job must not disappear.
    may_be_done: bool,
    /// Delivery with an answered acknowledgement.
    done: Option<u32>,
}

#[derive(Default)]
struct Ledger {
    jobs: Vec<Job>,
    /// Deliveries that workers have neither acknowledged nor forgotten.
    kept: BTreeMap<u64, Vec<Pulled>>,
    published: usize,
    acknowledged: usize,
    stale: usize,
}

#[derive(Clone)]
struct Load {
    queue: Queue,
    ledger: Arc<Mutex<Ledger>>,
}

#[tokio::test(flavor = "multi_thread")]
async fn no_answer_is_lost_when_the_home_is_killed() {
    let kills: u64 = std::env::var("GLOCAL_KILLS").map_or(8, |kills| kills.parse().unwrap());
    let fabric = single();
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    Queue::create(&fabric, &Process::start(&fabric, REGION_A), "alice").await.set_lease(300).await;
    for round in 0..=kills {
        let mut node = Process::start(&fabric, REGION_A);
        let load = Load { queue: Queue::connect(&fabric, &node, "alice").await, ledger: Arc::clone(&ledger) };
        load.queue.usage().await.expect("the store opens");
        load.return_kept().await;
        if round == kills {
            return load.conclude(kills).await;
        }
        let mut tasks = JoinSet::new();
        let goal = ledger.lock().unwrap().acknowledged + 10;
        for number in 0..36 {
            let load = load.clone();
            tasks.spawn(async move {
                while if number < 6 { load.publish().await } else { load.work(true).await }.is_ok() {}
            });
        }
        eventually("progress", async || (ledger.lock().unwrap().acknowledged >= goal).then_some(())).await;
        // This moves the kill through the phases of a commit.
        std::thread::sleep(Duration::from_micros(round * 7919 % 20_000));
        assert!(tasks.try_join_next().is_none(), "a client failed before the kill");
        node.kill();
        tasks.abort_all();
        while let Some(ended) = tasks.join_next().await {
            assert!(!ended.is_err_and(|error| error.is_panic()));
        }
    }
}

impl Load {
    /// Changes the record of a job, and checks it.
    fn note(&self, number: u64, seq: u64, change: impl FnOnce(&mut Job)) {
        let job = &mut self.ledger.lock().unwrap().jobs[usize::try_from(number).unwrap()];
        assert_eq!(*job.seq.get_or_insert(seq), seq, "job {number} has two sequences");
        change(job);
        job.deliveries.sort_unstable();
        assert!(job.deliveries.is_sorted_by(|a, b| a < b), "a lease was lost: {job:?}");
        let is_last = job.done.is_none_or(|done| job.deliveries.last() == Some(&done));
        assert!(is_last, "an acknowledgement was lost, or two deliveries were valid: {job:?}");
    }

    async fn publish(&self) -> Result<(), StreamError> {
        let number = {
            let jobs = &mut self.ledger.lock().unwrap().jobs;
            jobs.push(Job::default());
            jobs.len() as u64 - 1
        };
        self.note(number, self.queue.put(number).await?, |_| {});
        self.ledger.lock().unwrap().published += 1;
        Ok(())
    }

    /// Takes a job. A careless worker gives some jobs back at first, and then keeps them until after the crash.
    async fn work(&self, is_careless: bool) -> Result<(), StreamError> {
        for (number, pulled) in self.queue.take(1).await? {
            self.note(number, pulled.seq, |job| job.deliveries.push(pulled.deliveries));
            if !is_careless || number % 5 != 0 {
                return self.acknowledge(number, &pulled).await;
            }
            self.ledger.lock().unwrap().kept.entry(number).or_default().push(pulled.clone());
            if pulled.deliveries == 1 {
                // The lease can be over already.
                let _ = self.queue.0.acknowledge(&pulled, Acknowledgement::Retry(Duration::ZERO)).await;
            }
        }
        Ok(())
    }

    async fn acknowledge(&self, number: u64, pulled: &Pulled) -> Result<(), StreamError> {
        let is_last = |job: &Job| job.deliveries.last() == Some(&pulled.deliveries);
        self.note(number, pulled.seq, |job| job.may_be_done |= is_last(job));
        match self.queue.finish(pulled).await {
            Ok(()) => {
                self.note(number, pulled.seq, |job| assert_eq!(job.done.replace(pulled.deliveries), None));
                self.ledger.lock().unwrap().acknowledged += 1;
            }
            Err(StreamError::Stale) => {
                self.note(number, pulled.seq, |job| job.may_be_done &= !is_last(job));
                self.ledger.lock().unwrap().stale += 1;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Acknowledges the deliveries from before the crash, the oldest first.
    async fn return_kept(&self) {
        let mut tasks = JoinSet::new();
        for (number, deliveries) in std::mem::take(&mut self.ledger.lock().unwrap().kept) {
            let load = self.clone();
            tasks.spawn(async move {
                for pulled in deliveries {
                    load.acknowledge(number, &pulled).await.unwrap();
                }
            });
        }
        tasks.join_all().await;
    }

    async fn conclude(&self, kills: u64) {
        let usage = eventually("an empty queue", async || {
            let workers = vec![self.clone(); 50].into_iter().map(async |load| load.work(false).await.unwrap());
            JoinSet::from_iter(workers).join_all().await;
            Some(self.queue.usage().await.unwrap()).filter(|usage| usage["messages"] == 0)
        })
        .await;
        let Ledger { jobs, published, acknowledged, stale, .. } = &*self.ledger.lock().unwrap();
        let mut stored: Vec<_> = jobs.iter().filter(|job| job.seq.is_some()).collect();
        stored.sort_by_key(|job| job.seq);
        for (seq, job) in (1..).zip(&stored) {
            assert!(job.seq == Some(seq) && job.may_be_done, "message {seq} was lost: {job:?}");
        }
        assert!(usage["published"] == stored.len() && usage["acknowledged"] == stored.len(), "{usage}");
        assert!(usage["bytes"] == 0 && *stale > 0, "{usage}");
        println!(
            "{kills} kills, nothing lost: {published} answered publishes, {} stored without an answer, \
             {acknowledged} answered acknowledgements, {stale} stale ones refused",
            stored.len() - published
        );
    }
}
