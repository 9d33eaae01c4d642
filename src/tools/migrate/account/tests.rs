//! Tests of the requests against scripted servers on loopback.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

/// Returns an account whose server answers each request with `answer`. Without one, it sends other messages for ever.
async fn scripted(answer: Option<Value>, timeout: Duration) -> Account {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut account = Account::new(Server::parse(&listener.local_addr().unwrap().to_string(), timeout).unwrap());
    let answer = answer.map(|answer| answer.to_string());
    tokio::spawn(async move {
        let (from_client, mut to_client) = listener.accept().await?.0.into_split();
        let mut lines = BufReader::new(from_client).lines();
        to_client.write_all(b"INFO {}\r\nPONG\r\n").await?;
        while let Some(line) = lines.next_line().await? {
            let ["PUB", _, reply, _] = *line.split(' ').collect::<Vec<_>>() else { continue };
            match &answer {
                Some(text) => {
                    to_client.write_all(format!("MSG {reply} 1 {}\r\n{text}\r\n", text.len()).as_bytes()).await?;
                }
                None => loop {
                    to_client.write_all(b"MSG other 1 0\r\n\r\nINFO {}\r\n").await?;
                },
            }
        }
        std::io::Result::Ok(())
    });
    // On a busy machine, a short timeout can already end the greeting.
    let _ = account.link().await;
    account
}

#[tokio::test]
async fn a_list_that_never_ends_is_refused_at_a_limit() {
    for (names, expected) in [(vec!["a".to_owned(); 1024], "entries"), (vec!["a".repeat(1024 * 1024)], "bytes")] {
        let mut account =
            scripted(Some(json!({ "streams": names, "total": u64::MAX })), Duration::from_secs(600)).await;
        let error = account.stream_names().await.unwrap_err();
        assert!(
            matches!(error, MigrateError::TooLong { unit, .. } if unit == expected) && !error.is_outage(),
            "{error}"
        );
    }
    let mut account =
        scripted(Some(json!({ "created": "a".repeat(MIGRATION_INFO_BYTES_MAX) })), Duration::from_secs(600)).await;
    assert!(matches!(account.stream("S").await, Err(MigrateError::TooLong { .. })));
}

#[tokio::test]
async fn other_messages_do_not_prolong_the_wait_for_an_answer() {
    let mut account = scripted(None, Duration::from_millis(200)).await;
    assert!(account.stream_names().await.unwrap_err().is_outage());
}
