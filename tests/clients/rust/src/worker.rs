//! A worker with the default settings of async-nats. It prints the payload of each job that it has run.

use std::time::Duration;

use async_nats::jetstream::consumer::PullConsumer;
use futures_util::StreamExt;

use crate::Outcome;

pub(crate) async fn run(arguments: &[String]) -> Outcome {
    let [url, ca, cert, key, stream, milliseconds] = arguments else {
        return Err("usage: worker URL CA CERT KEY STREAM MILLISECONDS".into());
    };
    let options = async_nats::ConnectOptions::new().add_root_certificates(ca.into());
    let client = options.add_client_certificate(cert.into(), key.into()).connect(url).await?;
    let consumer: PullConsumer = async_nats::jetstream::new(client).get_consumer_from_stream("workers", stream).await?;
    let mut jobs = consumer.messages().await?;
    while let Some(job) = jobs.next().await {
        // The library reports a missing server, and goes on.
        let Ok(job) = job else { continue };
        tokio::time::sleep(Duration::from_millis(milliseconds.parse()?)).await;
        println!("{}", String::from_utf8_lossy(&job.payload));
        job.ack().await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
