//! Draws and runs application scripts. A script has services that run all the time, and *scenes* that use them one
//! after the other.

use super::apps::{App, Apps};
use super::layout::{FIRST_MEMBER, GROUP_SHARES, Layout};
use crate::oracle::Violation;
use crate::random::Random;

const SERVICES: usize = 3;
const JOBS: usize = 60;
/// A backlog takes 5 s on the slowest edge.
const BACKLOG: usize = 20;
const BACKLOG_MESSAGE_BYTES: usize = 4_000;

/// Result of a part of a scene.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) scene: String,
    pub(super) result: Vec<String>,
    /// Row of the manual that allows another result than at one broker.
    pub(super) exception: Option<&'static str>,
}

#[derive(Debug)]
pub(super) struct Script {
    /// Broker at which each service starts.
    services: Vec<usize>,
    scenes: Vec<Scene>,
}

#[derive(Debug)]
struct Scene {
    /// Broker of the client that begins it.
    at: usize,
    service: usize,
    class: &'static str,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// The client subscribes, and names the subject in a job. The service reports to it at once.
    Report {
        is_inbox: bool,
    },
    /// The service passes a request on to further ones, and the last one replies.
    Request {
        further: Vec<usize>,
        has_wildcard: bool,
        is_late: bool,
    },
    Unanswered,
    /// Workers at these brokers join a group. The service then sends jobs, and other messages between them.
    Jobs {
        workers: Vec<usize>,
    },
    /// The caller or the service reconnects while a request is open.
    Move {
        of_caller: bool,
    },
    /// The broker restarts while its client and one at `producer` have a backlog for `subscriber`, and a request is
    /// open.
    Restart {
        producer: usize,
        subscriber: usize,
    },
}

impl Script {
    pub(super) fn draw(random: &mut Random, layout: &Layout) -> Self {
        let brokers = layout.regions.len();
        let services = (0..SERVICES).map(|_| random.below(brokers)).collect();
        let mut scenes = Vec::new();
        for _ in 0..10 {
            let kind = Kind::draw(random, layout);
            scenes.push(Scene::draw(random.below(brokers), kind, random));
        }
        // In a rolling restart, the applications go on between the brokers.
        for at in (0..brokers).filter(|_| random.chance(60)).collect::<Vec<_>>() {
            let mut other = || (at + random.between(1, brokers - 1)) % brokers;
            let kind = Kind::Restart { producer: other(), subscriber: other() };
            scenes.push(Scene::draw(at, kind, random));
            let kind = Kind::draw(random, layout);
            scenes.push(Scene::draw(random.below(brokers), kind, random));
        }
        Self { services, scenes }
    }

    pub(super) fn run(&self, apps: Apps, layout: &Layout) -> Result<Vec<Observation>, Violation> {
        let mut run =
            Run { apps, layout, services: Vec::new(), guests: Vec::new(), unexpected: Vec::new(), seen: Vec::new() };
        for (number, at) in self.services.iter().enumerate() {
            let service = run.start_service(number, *at)?;
            run.services.push(service);
        }
        run.apps.settle()?;
        for (number, scene) in self.scenes.iter().enumerate() {
            // The clients of a scene stay for one more, so that they would get late duplicates.
            let earlier = std::mem::take(&mut run.guests);
            let first = run.seen.len();
            run.play(&format!("s{number}"), scene, &earlier)?;
            run.seen[first..]
                .iter_mut()
                .for_each(|seen| seen.scene = format!("scene {number}, {scene:?}, services at {:?}", self.services));
            let stays = |guest: &&Placed| !matches!(scene.kind, Kind::Restart { .. }) || guest.at != scene.at;
            earlier.iter().filter(stays).for_each(|guest| run.close(*guest));
        }
        run.apps.settle()?;
        [run.guests.clone(), run.services.clone()].concat().into_iter().for_each(|client| run.close(client));
        let result = vec![format!("unexpected: {:?}", run.unexpected)];
        run.seen.push(Observation { scene: "the end".to_owned(), result, exception: None });
        Ok(run.seen)
    }
}

impl Scene {
    fn draw(at: usize, kind: Kind, random: &mut Random) -> Self {
        Self {
            at,
            service: random.below(SERVICES),
            class: random.pick(&["live", "live", "tele", "ctrl", "bulk"]).unwrap(),
            kind,
        }
    }
}

impl Kind {
    fn draw(random: &mut Random, layout: &Layout) -> Self {
        let brokers = layout.regions.len();
        match random.below(12) {
            0..3 => Self::Report { is_inbox: random.chance(50) },
            3..7 => Self::Request {
                further: (0..random.below(3)).map(|_| random.below(SERVICES)).collect(),
                has_wildcard: random.chance(50),
                is_late: random.chance(20),
            },
            7 => Self::Unanswered,
            8..10 => {
                let first = random.below(brokers);
                let near = [first, layout.mate(first), first, random.below(brokers)];
                Self::Jobs { workers: near[..random.between(2, 4)].to_vec() }
            }
            _ => Self::Move { of_caller: random.chance(50) },
        }
    }
}

/// Client with its broker in the mesh.
#[derive(Clone, Copy, Debug)]
struct Placed {
    app: App,
    at: usize,
}

struct Run<'r> {
    apps: Apps,
    layout: &'r Layout,
    services: Vec<Placed>,
    /// Clients of the current scene.
    guests: Vec<Placed>,
    /// Messages that no step has waited for.
    unexpected: Vec<String>,
    seen: Vec<Observation>,
}

fn subject_of(service: usize) -> String {
    format!("service.{service}")
}

impl Run<'_> {
    fn play(&mut self, name: &str, scene: &Scene, earlier: &[Placed]) -> Result<(), Violation> {
        match &scene.kind {
            Kind::Report { is_inbox } => self.report(name, scene, *is_inbox),
            Kind::Request { further, has_wildcard, is_late } => {
                self.request(name, scene, further, *has_wildcard, *is_late)
            }
            Kind::Unanswered => {
                // "No responders" is certain only when all lists of subscriptions have spread.
                self.apps.settle()?;
                let caller = self.guest(scene.at);
                let inbox = self.ask(caller, name, "nobody", scene.class, true);
                self.observe(caller, &inbox, 1, None)
            }
            Kind::Jobs { workers } => self.jobs(name, scene, workers),
            Kind::Move { of_caller } => self.reconnect(name, scene, *of_caller),
            Kind::Restart { producer, subscriber } => {
                earlier.iter().filter(|guest| guest.at == scene.at).for_each(|guest| self.close(*guest));
                self.restart(name, scene, *producer, *subscriber)
            }
        }
    }

    fn report(&mut self, name: &str, scene: &Scene, is_inbox: bool) -> Result<(), Violation> {
        let subject = if is_inbox { format!("_INBOX.{name}") } else { format!("report.{name}") };
        let client = self.guest(scene.at);
        let service = self.services[scene.service];
        // A first publish waits for the interest of other brokers, which would hide the race.
        self.apps.publish(client.app, "hello", "", "live", "hello");
        self.apps.flush(client.app)?;
        // A flush is not needed, and that of nats-py overtakes the subscription.
        self.apps.subscribe(client.app, &subject, "");
        self.tell(client, scene.service, scene.class, &subject)?;
        for number in 0..3 {
            self.apps.publish(service.app, &subject, "", scene.class, &format!("report {number}"));
        }
        let exception = if is_inbox { self.layout.exception_without_route(service.at, client.at) } else { None };
        self.observe(client, &subject, 3, exception)
    }

    fn request(
        &mut self,
        name: &str,
        scene: &Scene,
        further: &[usize],
        has_wildcard: bool,
        is_late: bool,
    ) -> Result<(), Violation> {
        let caller = self.guest(scene.at);
        let inbox = self.ask(caller, name, &subject_of(scene.service), scene.class, has_wildcard);
        let mut last = self.take_job(scene.service)?;
        let mut path = vec![caller.at, last.at];
        for service in further {
            self.apps.publish(last.app, &subject_of(*service), &inbox, scene.class, "forwarded");
            last = self.take_job(*service)?;
            path.push(last.at);
        }
        if is_late {
            self.apps.sleep(35_000)?;
        }
        for number in 0..2 {
            self.apps.publish(last.app, &inbox, "", scene.class, &format!("reply {number}"));
        }
        let exception = if is_late || !further.is_empty() {
            self.layout.exception_of_forwarding(&path)
        } else {
            self.layout.exception_of_request(caller.at, last.at)
        };
        self.observe(caller, &inbox, 2, exception)
    }

    fn jobs(&mut self, name: &str, scene: &Scene, places: &[usize]) -> Result<(), Violation> {
        let subject = format!("jobs.{name}");
        let producer = self.services[scene.service];
        let mut workers = Vec::new();
        for at in places {
            let worker = self.guest(*at);
            self.apps.subscribe(worker.app, &subject, "crew");
            self.apps.flush(worker.app)?;
            self.tell(worker, scene.service, scene.class, "ready")?;
            workers.push(worker.app);
        }
        for number in 0..JOBS {
            self.apps.publish(producer.app, &subject, "", scene.class, &format!("job {number:02}"));
            self.apps.publish(producer.app, "progress", "", scene.class, "progress");
        }
        let mut shares = vec![0; workers.len()];
        let mut jobs = Vec::new();
        while jobs.len() < JOBS
            && let Some((worker, job)) = self.apps.next_of(&workers, &subject)?
        {
            shares[worker] += 1;
            jobs.push(job.text);
        }
        jobs.sort();

        let is_known = |at: &usize| *at == producer.at || self.services.iter().any(|service| service.at == *at);
        self.note(jobs, (!places.iter().any(is_known)).then_some(FIRST_MEMBER));
        let is_fair = shares.iter().all(|share| 2 * share * shares.len() >= JOBS);
        let is_spread = places.iter().any(|at| !self.layout.share_region(*at, places[0]));
        let is_new = !places.iter().all(|at| self.services.iter().any(|service| service.at == *at));
        let exception = if is_spread { Some(GROUP_SHARES) } else { is_new.then_some(FIRST_MEMBER) };
        self.note(vec![if is_fair { "fair".to_owned() } else { format!("{shares:?}") }], exception);
        Ok(())
    }

    fn reconnect(&mut self, name: &str, scene: &Scene, is_of_caller: bool) -> Result<(), Violation> {
        let mut caller = self.connect(scene.at);
        let inbox = self.ask(caller, name, &subject_of(scene.service), scene.class, true);
        self.take_job(scene.service)?;
        if is_of_caller {
            self.close(caller);
            caller = self.resume(name, self.layout.mate(scene.at))?;
            self.tell(caller, scene.service, scene.class, "go on")?;
        } else {
            self.apps.sleep(1_100)?;
            self.move_service(scene.service)?;
        }
        self.reply(scene, caller, &inbox)?;
        // Nothing tells the next caller that the service has moved.
        self.apps.settle()
    }

    fn restart(&mut self, name: &str, scene: &Scene, producer: usize, subscriber: usize) -> Result<(), Violation> {
        let [leaving, staying] = [scene.at, producer].map(|at| self.connect(at));
        let subscriber = self.guest(subscriber);
        self.guests.push(staying);
        self.apps.subscribe(subscriber.app, &format!("backlog.{name}.*"), "");
        let inbox = self.ask(leaving, name, &subject_of(scene.service), scene.class, true);
        self.take_job(scene.service)?;
        self.apps.sleep(1_100)?;
        let backlogs = [(leaving, "bulk"), (staying, "ctrl")];
        for (client, class) in backlogs {
            for number in 0..BACKLOG {
                let payload = format!("{number:<BACKLOG_MESSAGE_BYTES$}");
                self.apps.publish(client.app, &format!("backlog.{name}.{class}"), "", class, &payload);
            }
            self.apps.flush(client.app)?;
        }

        self.close(leaving);
        let moving: Vec<usize> = (0..SERVICES).filter(|number| self.services[*number].at == scene.at).collect();
        moving.iter().for_each(|number| self.close(self.services[*number]));
        self.apps.restart(scene.at)?;
        let mate = self.layout.mate(scene.at);
        for number in moving {
            self.services[number] = self.start_service(number, mate)?;
        }
        let caller = self.resume(name, mate)?;
        for (_, class) in backlogs {
            self.observe(subscriber, &format!("backlog.{name}.{class}"), BACKLOG, None)?;
        }
        self.apps.settle()?;
        self.reply(scene, caller, &inbox)
    }

    /// Lets the scene's service reply to a request whose route is no longer right.
    fn reply(&mut self, scene: &Scene, caller: Placed, inbox: &str) -> Result<(), Violation> {
        let service = self.services[scene.service];
        self.guests.push(caller);
        self.apps.publish(service.app, inbox, "", scene.class, "reply");
        self.observe(caller, inbox, 1, self.layout.exception_without_route(service.at, caller.at))
    }

    fn connect(&mut self, at: usize) -> Placed {
        Placed { app: self.apps.connect(at), at }
    }

    fn guest(&mut self, at: usize) -> Placed {
        let guest = self.connect(at);
        self.guests.push(guest);
        guest
    }

    fn close(&mut self, client: Placed) {
        self.unexpected.extend(self.apps.close(client.app));
    }

    fn start_service(&mut self, number: usize, at: usize) -> Result<Placed, Violation> {
        let service = self.connect(at);
        self.apps.subscribe(service.app, &subject_of(number), "");
        self.apps.flush(service.app)?;
        Ok(service)
    }

    fn move_service(&mut self, number: usize) -> Result<(), Violation> {
        let service = self.services[number];
        self.close(service);
        self.services[number] = self.start_service(number, self.layout.mate(service.at))?;
        Ok(())
    }

    /// Connects a caller again, as client libraries do.
    fn resume(&mut self, name: &str, at: usize) -> Result<Placed, Violation> {
        let caller = self.connect(at);
        self.apps.subscribe(caller.app, &format!("_INBOX.{name}.*"), "");
        self.apps.flush(caller.app)?;
        Ok(caller)
    }

    /// Sends a request without a flush, as client libraries do. Returns its reply subject.
    fn ask(&mut self, caller: Placed, name: &str, subject: &str, class: &str, has_wildcard: bool) -> String {
        let inbox = format!("_INBOX.{name}.1");
        self.apps.subscribe(caller.app, &if has_wildcard { format!("_INBOX.{name}.*") } else { inbox.clone() }, "");
        self.apps.publish(caller.app, subject, &inbox, class, "request");
        inbox
    }

    /// Sends a message to a service, and waits until it is there.
    fn tell(&mut self, client: Placed, service: usize, class: &str, text: &str) -> Result<(), Violation> {
        self.apps.publish(client.app, &subject_of(service), "", class, text);
        self.take_job(service).map(drop)
    }

    /// Waits until a service has its next message, and returns the service.
    fn take_job(&mut self, number: usize) -> Result<Placed, Violation> {
        let service = self.services[number];
        self.observe(service, &subject_of(number), 1, None)?;
        Ok(service)
    }

    fn observe(
        &mut self,
        client: Placed,
        subject: &str,
        count: usize,
        exception: Option<&'static str>,
    ) -> Result<(), Violation> {
        let result = self.apps.collect(client.app, subject, count)?;
        self.note(result, exception);
        Ok(())
    }

    fn note(&mut self, result: Vec<String>, exception: Option<&'static str>) {
        self.seen.push(Observation { scene: String::new(), result, exception });
    }
}
