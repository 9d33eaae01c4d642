//! Accidents of a site that nobody attends: wrong clocks, a full disk, a long cut, lost disks and old backups.

use std::time::Instant;

use rustix::process::Signal;
use serde_json::Value;

use super::machine::{Broker, Hub, Machine};
use super::sites::{native_address, said, says, soon_says};
use crate::support::disk::SmallDisk;
use crate::support::{eventually_blocking, faketime};

/// A site with the stream `log`, which the home collects, and with a mirror of the home's bucket `config`.
struct Plant {
    broker: Broker,
    site: Machine,
    device: Machine,
    hub: Hub,
}

impl Plant {
    fn start(site: Machine) -> Self {
        let hub = Hub::start(&[]);
        let (hq, device) = (&hub.machine, Machine::new());
        site.ok(&["join", &hub.broker_token("plant/b1", 4000), "--no-start"]);
        let broker = site.run_site();
        device.ok(&["join", &hq.ok(&["token", "create", "--agent", "acme/plant/press"])]);
        said(hq, "fabric add site acme plant/b1 --wait", 0);
        soon_says(hq, "stream create log --site plant", "stream log at site plant");
        said(hq, "stream create log --source log@plant --max-bytes 10MiB", 0);
        said(hq, "kv create config --ttl 1d", 0);
        said(hq, "kv put config first kept", 0);
        said(hq, "kv create config --site plant --mirror config@home", 0);
        Self { broker, site, device, hub }
    }

    /// Returns a command line for the site's broker.
    fn at_site(&self, line: &str) -> String {
        format!("{line} --server {}", native_address(&self.site))
    }

    /// Waits until the site stores a reading, the home has it, and the site has a new value of the home.
    fn works(&self, occasion: &str) {
        let began = Instant::now();
        let (hq, word) = (&self.hub.machine, occasion.replace(' ', "_"));
        soon_says(
            &self.device,
            &self.at_site(&format!("stream put log.{word} x --id {word} --timeout 2")),
            "at site plant",
        );
        soon_says(hq, &format!("stream get log --subject log.{word}"), &format!("log.{word} x"));
        said(hq, &format!("kv put config latest {word}"), 0);
        soon_says(&self.device, &self.at_site("kv get config latest --site plant"), &word);
        eprintln!("{occasion}: the site works after {:?}", began.elapsed());
    }

    fn restart(&mut self) {
        self.broker.kill();
        self.broker = self.site.run_site();
    }

    /// Waits until the home has all of the site's log. Returns the numbers of copied and missed messages, and of
    /// restarts.
    fn collected(&self, last: &str) -> [Value; 3] {
        soon_says(&self.hub.machine, &format!("stream get log --subject {last}"), &format!("{last} x"));
        let info = self.hub.machine.json(&["stream", "info", "log", "--json"]);
        ["copied", "missed", "restarts"].map(|key| info["sources"][0][key].clone())
    }
}

#[test]
fn a_running_site_heals_after_a_wrong_clock() {
    needs!("faketime");
    let plant = Plant::start(Machine::new());
    // The days are beyond the life of the values, of the bundle and of the certificates, and before all of them.
    for day in [2_i32, 40, 400, -400] {
        plant.site.set_day(day);
        if day == 2 {
            plant.works("ahead");
            says(&plant.device, &plant.at_site("kv get config first --site plant"), 0, "kept");
        } else {
            let refused = plant.at_site("whoami --connect-timeout 1");
            let command = || plant.device.command(&refused.split(' ').collect::<Vec<_>>()).output().unwrap();
            eventually_blocking("a refusal", || (!command().status.success()).then_some(()));
            if day.abs() == 400 {
                eventually_blocking("the bridge to end", || {
                    (plant.broker.ask("status")["edges"][0]["state"] != "up").then_some(())
                });
            }
        }
        plant.site.set_day(0);
        plant.works(&format!("after day {day}"));
        soon_says(&plant.device, &plant.at_site("kv get config first --site plant"), "kept");
    }
}

#[test]
fn a_site_that_started_with_a_wrong_clock_heals() {
    needs!("faketime");
    let mut plant = Plant::start(Machine::new());
    for day in [2, 40, 400, -400] {
        plant.broker.kill();
        plant.site.set_day(day);
        plant.broker = plant.site.spawn(&super::machine::SITE_PORTS, &[]);
        eventually_blocking("the broker to run or to wait", || {
            let log = std::fs::read_to_string(plant.site.path("log")).unwrap();
            (plant.site.path("ready").exists() || log.contains("trying again")).then_some(())
        });
        plant.site.set_day(0);
        eventually_blocking("the broker to be ready", || plant.site.path("ready").exists().then_some(()));
        plant.works(&format!("after a start on day {day}"));
        soon_says(&plant.device, &plant.at_site("kv get config first --site plant"), "kept");
    }
}

#[test]
fn a_site_heals_after_a_full_disk() {
    needs!("faketime", "user_namespaces");
    let site = Machine::new();
    let disk = SmallDisk::mount(&site.path("state"));
    let mut plant = Plant::start(site);
    for (restarts, tenant) in [(false, "one"), (true, "two")] {
        disk.fill();
        if restarts {
            plant.restart();
            disk.fill();
        }
        soon_says(&plant.device, &plant.at_site("stream put log.full x"), "disk");
        // The site misses a value and a bundle meanwhile.
        said(&plant.hub.machine, &format!("kv put config {tenant} missed"), 0);
        said(&plant.hub.machine, &format!("fabric add tenant {tenant}"), 0);
        disk.free();
        plant.works(&format!("after full disk {tenant}"));
        says(&plant.device, &plant.at_site(&format!("kv get config {tenant} --site plant")), 0, "missed");
        said(&plant.hub.machine, &format!("fabric add tenant {tenant}-more --wait"), 0);
    }
}

#[test]
fn a_site_heals_after_a_cut_that_has_outlasted_its_bundle_or_its_certificate() {
    needs!("faketime");
    let plant = Plant::start(Machine::new());
    for day in [40, 100] {
        plant.hub.broker.signal(Signal::STOP);
        said(&plant.device, &plant.at_site(&format!("stream put log.before{day} x")), 0);
        [&plant.site, &plant.device, &plant.hub.machine].iter().for_each(|machine| machine.set_day(day));
        plant.broker.shows("status", "/bundle/state", "dead");
        plant.hub.broker.signal(Signal::CONT);
        plant.hub.move_clock(day);
        for machine in [&plant.hub.machine, &plant.device] {
            eventually_blocking("a renewal", || {
                machine.command(&["renew"]).output().unwrap().status.success().then_some(())
            });
        }
        plant.works(&format!("after a cut until day {day}"));
        assert_eq!(plant.collected(&format!("log.before{day}"))[1], 0);
    }
}

#[test]
fn after_ten_starts_of_a_site_an_import_at_either_end_repeats_nothing() {
    needs!("faketime");
    let mut plant = Plant::start(Machine::new());
    let put = |plant: &Plant, subject: &str| {
        soon_says(&plant.device, &plant.at_site(&format!("stream put {subject} x --id {subject}")), "at site plant");
    };
    put(&plant, "log.old");
    plant.collected("log.old");
    let file = |machine: &Machine| {
        format!("acme {} --key-file {}", machine.path("export").display(), machine.path("key").display())
    };
    for machine in [&plant.site, &plant.hub.machine] {
        said(machine, &format!("stream export {}", file(machine)), 0);
    }
    for start in 1..=10 {
        plant.restart();
        put(&plant, &format!("log.{start}"));
    }
    assert_eq!(plant.collected("log.10"), [11, 0, 0]);

    for (machine, subject, expected) in [(&plant.hub.machine, "log.a", [12, 0, 0]), (&plant.site, "log.b", [13, 0, 1])]
    {
        said(machine, &format!("stream import {} --replace --yes", file(machine)), 0);
        put(&plant, subject);
        assert_eq!(plant.collected(subject), expected);
    }
}

#[test]
fn a_site_that_starts_without_its_store_in_a_cut_learns_of_the_loss_from_its_controller() {
    needs!("faketime");
    let mut plant = Plant::start(Machine::new());
    plant.broker.kill();
    plant.hub.broker.kill();
    for entry in std::fs::read_dir(plant.site.path("state")).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with("stream") || name == "incarnation" {
            std::fs::remove_file(entry.path()).or_else(|_| std::fs::remove_dir_all(entry.path())).unwrap();
        }
    }
    plant.restart();
    plant.restart();
    plant.hub.broker = plant.hub.machine.run(&[]);
    soon_says(&plant.site, "status", "earlier streams of acme are missing");
    soon_says(&plant.device, &plant.at_site("pub log.a x --ack"), "may have missed its stream");
}

#[test]
fn a_first_start_in_a_cut_misses_no_streams() {
    needs!("faketime");
    let mut hub = Hub::start(&[]);
    let site = Machine::new();
    let token = hub.broker_token("plant/b1", 4000);
    said(&hub.machine, "fabric add site acme plant/b1", 0);
    site.ok(&["join", &token, "--no-start"]);
    hub.broker.kill();
    let _broker = site.run_site();
    hub.broker = hub.machine.run(&[]);
    said(&hub.machine, "fabric add tenant other --wait", 0);
    assert!(!said(&site, "status", 0).contains("are missing"));
}

#[test]
fn a_pull_behind_a_silent_edge_gets_no_job() {
    needs!("faketime");
    let mut plant = Plant::start(Machine::new());
    let (hq, mill) = (&plant.hub.machine, Machine::new());
    mill.ok(&["join", &plant.hub.broker_token("mill/b1", 4010), "--no-start"]);
    let _mill = mill.run_site();
    said(hq, "fabric add site acme mill/b1 --wait", 0);
    // The home has the silent edge itself, and the mill is one edge further away.
    let stores = ["home", "mill"];
    let mut workers = stores.map(|store| {
        soon_says(hq, &format!("stream create jobs --queue --lease 10m --site {store}"), "created");
        let pull = plant.at_site(&format!("stream pull jobs --count 9 --wait 60s --site {store}"));
        let worker = plant.device.command(&pull.split(' ').collect::<Vec<_>>()).spawn().unwrap();
        soon_says(hq, &format!("request $JS.{store}.API.CONSUMER.INFO.jobs.workers {{}}"), r#""num_waiting":1"#);
        worker
    });
    plant.broker.kill();
    for worker in &mut workers {
        faketime::kill(worker);
    }
    eventually_blocking("a silence", || (plant.hub.broker.metric("glocal_edge_silences_total", &[]) > 0).then_some(()));
    said(hq, "stream put jobs.a first", 0);
    said(&plant.device, &format!("stream put jobs.a first --site mill --server {}", native_address(&mill)), 0);
    let jobs = stores.map(|store| hq.command(&["stream", "pull", "jobs", "--site", store]).output().unwrap().stdout);
    assert_eq!(jobs.map(|job| String::from_utf8_lossy(&job).contains("first")), [true, true]);
}

#[test]
fn the_hint_about_a_time_to_live_works_in_the_bucket_of_a_nats_client() {
    needs!("faketime");
    let hub = Hub::start(&[]);
    let hq = &hub.machine;
    let config = r#"{"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"allow_rollup_hdrs":true,"deny_delete":true,"discard":"new"}"#;
    says(hq, &format!("request $JS.API.STREAM.CREATE.KV_b {config}"), 0, "did_create");
    let refusal = said(hq, "kv put b key value --ttl 1h", 1);
    let step = refusal.lines().find_map(|line| line.split_once("glocal kv create")).unwrap().1;
    said(hq, &format!("kv create{step}"), 0);
    said(hq, "kv put b key value --ttl 1h", 0);
}
