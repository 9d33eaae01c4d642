//! Maximum throughput from one publisher to one subscriber. On a shared machine, the CPU time per message is the result
//! that matters.

use anyhow::Context as _;
use glocal_load::mesh::Link;
use glocal_load::spread::{median, per_second};

use crate::options::{Options, Pair};

pub(crate) async fn run(options: &Options, pair: &Pair) -> anyhow::Result<()> {
    let subscriber = Link::Native(pair.subscriber.connect(options).await.context("the subscriber")?);
    let publisher = Link::Native(pair.publisher.connect(options).await.context("the publisher")?);
    let measured = glocal_load::mesh::pair::Pair {
        sizes: pair.sizes.clone(),
        messages: pair.messages,
        rounds: pair.rounds,
        window: pair.window,
        window_bytes: usize::MAX,
    };
    let figures = measured.measure(&publisher, &subscriber, &options.brokers, &mut |_, _, _| {}).await?;
    println!("pair, {} rounds of {} messages, window {}", pair.rounds, pair.messages, pair.window);
    figures.iter().flat_map(|of_size| of_size.lines()).for_each(|line| println!("{line}"));
    let all: Vec<f64> = figures.iter().flat_map(|of_size| of_size.messages_per_s.clone()).collect();
    println!("median over all sizes: {}", per_second(median(&all), "msg"));
    Ok(())
}
