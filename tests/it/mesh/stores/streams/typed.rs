//! The client's types for streams and consumers, against a real home.
//!
//! tier: complete

use std::time::SystemTime;

use glocal_client::{AckPolicy, ConsumerConfig, DeliverPolicy, Discard, Purge, Retention, StreamConfig};

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn refusal<T: std::fmt::Debug>(result: Result<T, StreamError>) -> ErrorKind {
    result.unwrap_err().kind().unwrap()
}

/// Asserts that the home knows all given settings, and returns them unchanged.
fn assert_kept(given: &Value, answer: &Value) {
    for (key, value) in given.as_object().unwrap() {
        assert_eq!(answer["config"][key], *value, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn typed_requests_manage_streams_and_consumers() {
    let fabric = homed(GLOBAL, "");
    let home = Local::start(&fabric, GLOBAL).await;
    let (_client, streams) = connect(&fabric, &home, "alice").await;
    Box::pin(every_setting_reaches_the_home(&streams)).await;
    Box::pin(consumers_move_and_pause(&streams)).await;
    Box::pin(only_the_selected_things_are_deleted(&streams)).await;
}

async fn every_setting_reaches_the_home(streams: &Streams) {
    let config = StreamConfig::new("all")
        .description("every setting")
        .subjects(["all.>"])
        .retention(Retention::Interest)
        .discard(Discard::New)
        .max_consumers(2)
        .max_msgs(3)
        .max_bytes(4000)
        .max_age(5 * MINUTE)
        .max_msgs_per_subject(6)
        .max_msg_size(700)
        .duplicate_window(MINUTE)
        .subject_delete_marker_ttl(2 * MINUTE)
        .allow_direct(true)
        .allow_rollup_hdrs(true)
        .allow_msg_ttl(true)
        .allow_msg_schedules(true)
        .deny_delete(true)
        .metadata("owner", "alice")
        .setting("first_seq", 10);
    let created = streams.create_stream(&config).await.unwrap();
    assert_kept(&json!(config), created.json());
    // Settings that are read and written again stay the same, also those without a field.
    assert_eq!(streams.update_stream(&created.config).await.unwrap().json()["config"], created.json()["config"]);
    assert_eq!(refusal(streams.create_stream(&config.max_msgs(4)).await), ErrorKind::StreamExists);

    let config = ConsumerConfig::durable("all")
        .description("every setting")
        .start_at_time(SystemTime::UNIX_EPOCH + MINUTE)
        .filter_subjects(["all.a", "all.b"])
        .ack_policy(AckPolicy::Explicit)
        .ack_wait(MINUTE)
        .backoff([MINUTE, 2 * MINUTE])
        .max_deliver(3)
        .max_ack_pending(4)
        .max_ack_pending_per_subject(1)
        .max_waiting(5)
        .headers_only(true)
        .inactive_threshold(60 * MINUTE)
        .dead_letter("dead")
        .setting("max_batch", 6);
    assert_eq!(refusal(streams.update_consumer("all", &config).await), ErrorKind::ConsumerMissing);
    let created = streams.create_consumer("all", &config).await.unwrap();
    assert_kept(&json!(config), created.json());
    assert_eq!(streams.create_consumer("all", &created.config).await.unwrap().config, created.config);
    let changed = created.config.max_deliver(9);
    assert_eq!(refusal(streams.create_consumer("all", &changed).await), ErrorKind::ConsumerExists);
    assert_eq!(streams.update_consumer("all", &changed).await.unwrap().config.max_deliver, Some(9));
    let fixed = changed.start_at_sequence(1);
    assert_eq!(refusal(streams.update_consumer("all", &fixed).await), ErrorKind::InvalidConsumerConfig);

    let ordered = config.metadata(glocal_core::jetstream::ORDER_KEY, "1");
    let unordered = streams.update_consumer("all", &ordered).await.unwrap().config.max_ack_pending_per_subject(0);
    assert_eq!(streams.update_consumer("all", &unordered).await.unwrap().config.max_ack_pending_per_subject, None);
}

async fn consumers_move_and_pause(streams: &Streams) {
    let empty = streams.create_stream(&StreamConfig::new("jobs").subjects(["jobs.*"])).await.unwrap();
    assert_eq!((empty.config.max_msgs, empty.config.max_age, empty.state.last_ts), (None, None, None));
    for subject in ["jobs.a", "jobs.a", "jobs.b", "jobs.b", "jobs.b"] {
        put(streams, subject, "").await.unwrap();
    }
    // No stream stores this subject, so dead letters stay in place.
    let workers = ConsumerConfig::durable("workers").deliver_policy(DeliverPolicy::All).dead_letter("nowhere");
    assert_eq!(streams.create_consumer("jobs", &workers).await.unwrap().num_pending, 5);
    let job = pull(streams, "workers").await.unwrap();
    let info = streams.consumer_info("jobs", "workers").await.unwrap();
    assert_eq!((info.delivered.stream_seq, info.num_ack_pending, info.num_pending), (1, 1, 4));
    streams.acknowledge(&job, Acknowledgement::Terminate("bad")).await.unwrap();
    assert_eq!(streams.list_consumers("jobs").await.unwrap()[0].num_dead, 1);
    assert_eq!(streams.redrive_consumer("jobs", "workers").await.unwrap(), 1);

    let moved = streams.seek_consumer("jobs", "workers", Some(4)).await.unwrap();
    assert_eq!((moved.reset_seq, moved.num_pending), (Some(4), 2));
    let later = SystemTime::now() + 600 * MINUTE;
    assert!(streams.pause_consumer("jobs", "workers", Some(later)).await.unwrap().pause_remaining > Some(MINUTE));
    assert_eq!(streams.pause_consumer("jobs", "workers", None).await.unwrap().pause_remaining, None);
}

async fn only_the_selected_things_are_deleted(streams: &Streams) {
    let purged = async |purge: Purge| streams.purge_stream("jobs", &purge).await.map(|answer| answer.purged);
    assert_eq!(refusal(purged(Purge::all().filter("")).await), ErrorKind::BadRequest);
    assert_eq!(purged(Purge::all().before(0)).await, Ok(0));
    assert_eq!(purged(Purge::all().filter("jobs.b").keep(1)).await, Ok(2));
    streams.delete_message("jobs", 1).await.unwrap();
    let state = streams.stream_info("jobs").await.unwrap().state;
    assert_eq!((state.messages, state.first_seq, state.last_seq, state.consumer_count), (2, 2, 5, 1));
    assert!(state.first_ts.is_some() && state.first_ts <= state.last_ts);

    for name in ["", "jobs.workers", "*"] {
        let error = streams.delete_stream(name).await.unwrap_err();
        assert!(error.kind() == Some(ErrorKind::BadRequest) && error.to_string().contains("is no name"), "{error}");
    }
    streams.delete_consumer("jobs", "workers").await.unwrap();
    assert_eq!(refusal(streams.consumer_info("jobs", "workers").await), ErrorKind::ConsumerNotFound);
    assert_eq!(streams.stream_of("jobs.a").await.unwrap().as_deref(), Some("jobs"));
    streams.delete_stream("jobs").await.unwrap();
    assert_eq!(refusal(streams.stream_info("jobs").await), ErrorKind::StreamNotFound);
    assert_eq!(streams.stream_of("jobs.a").await, Ok(None));
    let names: Vec<_> = streams.list_streams().await.unwrap().into_iter().map(|info| info.config.name).collect();
    assert_eq!(names, ["all"]);
}
