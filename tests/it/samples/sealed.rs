//! An envelope of a release opens for its recipients, and for nobody else.

use glocal_client::{ConnectOptions, OpenError, PemSource, Sealer};

use super::{Sample, V0_5, saved, since};

fn sealer(sample: &Sample, agent: &str) -> Sealer {
    let file = |name: String| PemSource::File(sample.path(&name));
    let addresses = vec!["127.0.0.1:31410".parse().unwrap()];
    let options = ConnectOptions::new(addresses, file("agents/acme/root.pem".to_owned()));
    let options = options.identity(file(format!("agents/{agent}.pem")), file(format!("agents/{agent}.key")));
    Sealer::new(&options).unwrap()
}

#[test]
fn an_envelope_opens_for_its_recipients() {
    for release in since(V0_5) {
        opens_only_for_its_recipients(release);
    }
}

fn opens_only_for_its_recipients(release: &str) {
    let sample = Sample::of(release);
    let envelope = std::fs::read(saved(release, "may.sealed")).unwrap();
    let alice = PemSource::File(sample.path("agents/acme/alice@east.pem"));
    let recipients = [sealer(&sample, "acme/anna@west"), sealer(&sample, "beta/bob@east").accepting(&[alice]).unwrap()];
    for recipient in recipients {
        let opened = recipient.open_stored(None, &envelope).unwrap();
        assert_eq!(opened.payload(), b"the figures of May");
        assert!(opened.subject().ends_with("reports.may"), "{}", opened.subject());
        assert_eq!((opened.sender().tenant(), opened.sender().name()), ("acme", Some("east/alice")));
    }
    let stranger = sealer(&sample, "local/lena@east").open_stored(None, &envelope);
    assert_eq!(stranger.err(), Some(OpenError::NotARecipient));
}
