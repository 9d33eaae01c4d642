//! `glocal top`: shows the busiest tenants, clients and sessions live.
//!
//! One future queries the brokers, and another one draws the screen and reads keys. So an unresponsive broker never
//! blocks the keyboard.

mod screen;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use glocal_core::limits::USAGE_READING_MS;
use glocal_engine::inquiry::usage::Query;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use tokio::sync::{mpsc, watch};

use self::screen::{Outcome, Screen};
use crate::shared::connection::inquire::{InquiryArgs, Prefer};
use crate::shared::ranking::survey::{Survey, Surveyor};
use crate::shared::ranking::{self, OrderArgs};
use crate::shared::terminal::output::{Out, complain, stdout_is_terminal};
use crate::shared::terminal::runtime::{block_on, interrupted};
use crate::shared::terminal::units;

const EXAMPLES: &str = "\
Examples:
  glocal top                                   all tenants of the broker on this machine
  glocal top --context admin --sort cpu        all brokers of an administrator's tenant
  glocal top --json --count 30 > load.jsonl    one line for each report

Keys: Tab switches the list, Left and Right change the sort order, Up and Down select a row, and q
quits.
Without a terminal, or with --json or --count, the command prints one report after the other. It
keeps running when brokers restart.
With --count, the exit code is 1 if a report is missing, or lacks a broker.";

/// Arguments of `glocal top`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    #[command(flatten)]
    order: OrderArgs,
    /// Time between two reports, at least 1s; a number alone means seconds.
    #[arg(long, value_name = "DURATION", default_value = "2", value_parser = interval)]
    interval: Duration,
    /// Exits after this many reports.
    #[arg(long, value_name = "REPORTS", value_parser = count)]
    count: Option<u64>,
    #[command(flatten)]
    common: InquiryArgs,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = units::seconds(text)?;
    if interval < Duration::from_millis(USAGE_READING_MS) {
        return Err("brokers read their counters at most once a second".to_owned());
    }
    Ok(interval)
}

fn count(text: &str) -> Result<u64, &'static str> {
    text.parse().ok().filter(|count| *count > 0).ok_or("a number of at least 1 is needed")
}

/// Runs the command.
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let is_live = stdout_is_terminal() && std::io::stdin().is_terminal() && !args.common.json && args.count.is_none();
    block_on(async {
        let mut surveyor = Surveyor::new(args.common.open(Prefer::Socket, true).await?, args.common.tenant.clone());
        let show = async {
            if is_live {
                run_screen(&mut surveyor, &args).await.map(|()| ExitCode::SUCCESS)
            } else {
                print_reports(&mut surveyor, &args).await
            }
        };
        let ended = tokio::select! {
            ended = show => ended,
            () = interrupted() => Ok(ExitCode::SUCCESS),
        };
        surveyor.close().await;
        ended
    })
}

async fn print_reports(surveyor: &mut Surveyor, args: &Args) -> anyhow::Result<ExitCode> {
    let mut is_whole = true;
    for number in 0..args.count.unwrap_or(u64::MAX) {
        if number > 0 {
            tokio::time::sleep(args.interval).await;
        }
        if number > 0 && !args.common.json {
            let mut out = Out::new();
            out.line("")?;
            out.flush()?;
        }
        match surveyor.survey(args.order.query(None)).await {
            Ok(survey) => is_whole &= ranking::print(&survey, &args.common)? == ExitCode::SUCCESS,
            // A recording must continue during the outage that it is meant to capture.
            Err(error) if number > 0 => {
                is_whole = false;
                complain("warning", &format!("no report this time: {error:#}"));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn run_screen(surveyor: &mut Surveyor, args: &Args) -> anyhow::Result<()> {
    let (_, rows) = ratatui::crossterm::terminal::size()?;
    let query = args.order.query(Some(rows.max(1)));
    // The first report is fetched before raw mode. An error here is most likely a missing permission, and should stay
    // visible on the normal screen.
    let screen = Screen::new(surveyor.survey(query).await?, query.sort);
    let (queries, wanted) = watch::channel(query);
    let (surveyed, surveys) = mpsc::channel(1);
    let mut terminal = Terminal(ratatui::try_init()?);
    tokio::select! {
        () = poll_reports(surveyor, args.interval, wanted, surveyed) => Ok(()),
        ended = draw(&mut terminal.0, screen, &args.common, &queries, surveys) => ended,
    }
}

/// Guard for the terminal's raw mode. Dropping it restores the terminal.
struct Terminal(DefaultTerminal);

impl Drop for Terminal {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Requests a report after each interval, and at once when the sort order changes.
async fn poll_reports(
    surveyor: &mut Surveyor,
    interval: Duration,
    mut wanted: watch::Receiver<Query>,
    surveyed: mpsc::Sender<anyhow::Result<Survey>>,
) {
    loop {
        let _ = tokio::time::timeout(interval, wanted.changed()).await;
        let query = *wanted.borrow_and_update();
        if surveyed.send(surveyor.survey(query).await).await.is_err() {
            return;
        }
    }
}

async fn draw(
    terminal: &mut DefaultTerminal,
    mut screen: Screen,
    common: &InquiryArgs,
    queries: &watch::Sender<Query>,
    mut surveys: mpsc::Receiver<anyhow::Result<Survey>>,
) -> anyhow::Result<()> {
    let mut events = events();
    loop {
        terminal.draw(|frame| screen.draw(frame, common))?;
        tokio::select! {
            Some(survey) = surveys.recv() => screen.update(survey),
            event = events.recv() => match event {
                Some(Event::Key(key)) => match screen.on_key(key) {
                    Outcome::Quit => return Ok(()),
                    Outcome::Sort(sort) => queries.send_modify(|query| query.sort = sort),
                    Outcome::Draw => {}
                },
                Some(_) => {}
                None => return Ok(()),
            },
        }
    }
}

/// Returns the events of the terminal. The thread that reads them runs until the process exits.
fn events() -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(1);
    std::thread::spawn(move || while event::read().is_ok_and(|event| sender.blocking_send(event).is_ok()) {});
    events
}
