//! Holds the state of the screen of `glocal top`, and draws it. Every text from a broker is escaped.

use glocal_engine::inquiry::usage::{Row, Sort};
use ratatui::Frame;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{self, Paragraph, Table, TableState};

use crate::shared::connection::inquire::InquiryArgs;
use crate::shared::ranking::remedy::objection;
use crate::shared::ranking::survey::Survey;
use crate::shared::ranking::view::{self, List, fitting_columns};
use crate::shared::terminal::output::escape;

const KEYS: &str = "Tab list   ←→ order, and hidden columns   ↑↓ row   q quit";
/// Maximum number of lines about brokers that do not respond.
const WARNINGS_SHOWN: usize = 3;
/// Number of lines that one text below the list may take.
const WRAPPED_LINES: usize = 4;
/// Height of the area above the table: the tabs, and a blank line.
const HEAD_LINES: u16 = 2;

/// Action that a key press requests.
pub(super) enum Outcome {
    Draw,
    Sort(Sort),
    Quit,
}

pub(super) struct Screen {
    survey: Survey,
    /// Reason why the last refresh has failed.
    error: Option<String>,
    list: List,
    sort: Sort,
    /// Name of the selected row. The selection follows that row when the sort order changes, so that the commands shown
    /// below the table stay the same.
    selected: Option<String>,
}

impl Screen {
    pub(super) const fn new(survey: Survey, sort: Sort) -> Self {
        Self { survey, error: None, list: List::Agents, sort, selected: None }
    }

    pub(super) fn update(&mut self, survey: anyhow::Result<Survey>) {
        match survey {
            Ok(survey) => {
                self.survey = survey;
                self.error = None;
            }
            Err(error) => self.error = Some(format!("these figures are old: {error:#}")),
        }
    }

    pub(super) fn on_key(&mut self, key: KeyEvent) -> Outcome {
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Outcome::Quit,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Outcome::Quit,
            KeyCode::Tab | KeyCode::BackTab => self.list = neighbour(&List::ALL, self.list, key.code == KeyCode::Tab),
            KeyCode::Right | KeyCode::Left => {
                self.sort = neighbour(&Sort::ALL, self.sort, key.code == KeyCode::Right);
                return Outcome::Sort(self.sort);
            }
            KeyCode::Down => self.select(self.selected_index() + 1),
            KeyCode::Up => self.select(self.selected_index().saturating_sub(1)),
            _ => {}
        }
        Outcome::Draw
    }

    fn rows(&self) -> &[Row] {
        self.list.rows(&self.survey.report)
    }

    /// Returns the index of the selected row, or 0 if no current row is selected.
    fn selected_index(&self) -> usize {
        self.rows().iter().position(|row| self.list.cells(row).first() == self.selected.as_ref()).unwrap_or(0)
    }

    fn select(&mut self, index: usize) {
        if let Some(row) = self.rows().get(index) {
            self.selected = self.list.cells(row).into_iter().next();
        }
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>, common: &InquiryArgs) {
        let width = frame.area().width;
        let warnings = self.warnings();
        let mut below: Vec<_> = warnings.iter().flat_map(|text| wrapped(text, width)).map(Line::yellow).collect();
        let details =
            self.rows().get(self.selected_index()).map(|row| details(row, &self.survey, common)).unwrap_or_default();
        below.extend(details.iter().flat_map(|text| wrapped(text, width)));
        below.push(Line::from(KEYS).dim());
        let height = u16::try_from(below.len()).unwrap_or(u16::MAX);
        let [head, table, foot] =
            Layout::vertical([Constraint::Length(HEAD_LINES), Constraint::Fill(1), Constraint::Length(height)])
                .areas(frame.area());
        frame.render_widget(self.head(), head);
        self.draw_table(frame, table);
        frame.render_widget(Paragraph::new(below), foot);
    }

    fn head(&self) -> Line<'static> {
        let tab = |list: List| {
            let name = Span::from(match list {
                List::Tenants => " Tenants ",
                List::Agents => " Clients ",
                List::Sessions => " Sessions ",
            });
            if list == self.list { name.reversed() } else { name }
        };
        let summary = format!("  {}, by {}", view::summary(&self.survey), self.sort.as_str());
        List::ALL.into_iter().map(tab).chain([Span::from(escape(summary.as_bytes()))]).collect()
    }

    fn draw_table(&self, frame: &mut Frame<'_>, area: Rect) {
        let header = self.list.header();
        let escaped = |row| self.list.cells(row).iter().map(|cell| escape(cell.as_bytes())).collect();
        let rows: Vec<Vec<String>> = self.rows().iter().map(escaped).collect();
        let columns = fitting_columns(&header, &rows, view::title(self.sort), area.width);

        let aligned = |column: usize, text: &str| {
            let line = Line::from(text.to_owned());
            let is_text =
                column == 0 || header.get(column).is_some_and(|title| ["PROTOCOL", "FILTERS"].contains(title));
            if is_text { line } else { line.right_aligned() }
        };
        let titles = columns.iter().filter_map(|(column, _)| {
            let title = *header.get(*column)?;
            let line = aligned(*column, title).bold();
            Some(if title == view::title(self.sort) { line.underlined() } else { line })
        });
        let cells = |row: &Vec<String>| {
            widgets::Row::new(columns.iter().filter_map(|(column, _)| Some(aligned(*column, row.get(*column)?))))
        };
        let table = Table::new(rows.iter().map(cells), columns.iter().map(|(_, width)| Constraint::Length(*width)))
            .header(widgets::Row::new(titles))
            .column_spacing(2)
            .row_highlight_style(Style::new().reversed());
        frame.render_stateful_widget(table, area, &mut TableState::new().with_selected(self.selected_index()));
    }

    fn warnings(&self) -> Vec<String> {
        let silent = &self.survey.silent;
        let mut texts: Vec<_> = self.error.iter().cloned().collect();
        texts.extend(
            silent
                .iter()
                .take(WARNINGS_SHOWN)
                .map(|broker| format!("no answer from {}: {}", broker.node, broker.reason)),
        );
        if silent.len() > WARNINGS_SHOWN {
            texts.push(format!("'glocal sessions' names {} more", silent.len() - WARNINGS_SHOWN));
        }
        let counts = self.survey.report.counts;
        let length = match self.list {
            List::Tenants => counts.tenants,
            List::Agents => counts.agents,
            List::Sessions => counts.sessions,
        };
        if self.selected_index() + 1 == self.rows().len() && self.rows().len() < length {
            texts.push(format!("these are the first {} of {length}; --limit shows more", self.rows().len()));
        }
        if self.survey.more_tenants > 0 {
            texts.push(format!("{} further tenants are not asked; name one with --tenant", self.survey.more_tenants));
        }
        texts
    }
}

/// Returns the lines with details about the selected row.
fn details(row: &Row, survey: &Survey, common: &InquiryArgs) -> Vec<String> {
    let total = row.figures.total;
    let mut texts = vec![format!(
        "in all: {} published, {} refused, {} received, {} dropped; at {}",
        total.messages,
        total.refused,
        total.received,
        total.dropped,
        row.nodes.join(", ")
    )];
    if let Some(session) = &row.session {
        let unknown = if session.protocol == "mqtt" { "nowhere (parked)" } else { "-" };
        let remote = session.remote.as_deref().unwrap_or(unknown);
        let filters: String = session.filters.iter().flat_map(|filter| ["  ", filter]).collect();
        texts.push(format!("{}: {} from {remote} for {} s{filters}", session.name, session.protocol, session.age_s));
    }
    if objection(row, survey.sort, survey.own.as_ref()).is_none() {
        texts.extend(view::disconnect_command(row, common));
        texts.extend(view::revoke_command(row, common, survey.own.as_ref()));
    }
    texts
}

/// Escapes a text, and wraps it into at most [`WRAPPED_LINES`] lines. Truncation is marked with an ellipsis, because a
/// truncated command could refer to another session or client.
fn wrapped(text: &str, width: u16) -> Vec<Line<'static>> {
    let width = usize::from(width.max(1));
    let mut characters: Vec<char> = escape(text.as_bytes()).chars().collect();
    if characters.len() > width * WRAPPED_LINES {
        characters.truncate(width * WRAPPED_LINES - 1);
        characters.push('…');
    }
    characters.chunks(width).map(|line| Line::from(String::from_iter(line))).collect()
}

/// Returns the item after or before `item`, wrapping around at the ends.
fn neighbour<T: Copy + PartialEq>(items: &[T], item: T, is_forward: bool) -> T {
    let index = items.iter().position(|other| *other == item).unwrap_or(0);
    let step = if is_forward { 1 } else { items.len() - 1 };
    items.get((index + step) % items.len()).copied().unwrap_or(item)
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use glocal_engine::inquiry::usage::{Counts, Figures, Session};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    #[test]
    fn a_text_that_is_cut_ends_with_an_ellipsis() {
        let last_line = |length| wrapped(&"x".repeat(length), 2).last().unwrap().to_string();
        assert_eq!([last_line(2 * WRAPPED_LINES), last_line(2 * WRAPPED_LINES + 1)], ["xx", "x…"]);
    }

    fn survey(ids: [u64; 2]) -> Survey {
        let row = |id| Row {
            tenant: "acme".to_owned(),
            agent: Some("plant/press".to_owned()),
            nodes: vec!["plant/b1".to_owned()],
            session: Some(Session {
                id,
                name: format!("plant/b1:{id}.a1"),
                filters: vec!["a\u{1b}[2J\u{202e}".to_owned()],
                ..Session::default()
            }),
            figures: Figures { per_s: Counts { messages: 500, ..Counts::default() }, ..Figures::default() },
        };
        let mut survey = Survey::default();
        survey.report.sessions = ids.map(row).to_vec();
        survey
    }

    fn text(screen: &Screen, width: u16) -> String {
        let common = InquiryArgs::from_arg_matches(
            &InquiryArgs::augment_args(clap::Command::new("top")).get_matches_from(["top"]),
        );
        let mut terminal = Terminal::new(TestBackend::new(width, 12)).unwrap();
        terminal.draw(|frame| screen.draw(frame, common.as_ref().unwrap())).unwrap();
        terminal.backend().buffer().content().iter().map(|cell| cell.symbol()).collect()
    }

    #[test]
    fn the_choice_follows_its_session_and_names_are_escaped() {
        let mut screen = Screen::new(survey([1, 2]), Sort::Messages);
        screen.on_key(KeyCode::Tab.into());
        screen.on_key(KeyCode::Down.into());
        screen.update(Ok(survey([2, 1])));
        let shown = text(&screen, 160);
        assert!(shown.contains("glocal disconnect plant/b1:2.a1 --tenant acme"), "{shown}");
        assert!(shown.contains("a\\u{1b}[2J\\u{202e}"), "{shown}");
    }

    #[test]
    fn a_narrow_screen_keeps_the_sorted_column() {
        let mut screen = Screen::new(survey([1, 2]), Sort::Messages);
        screen.on_key(KeyCode::Tab.into());
        assert!(!text(&screen, 60).contains("DROPS/S"));
        assert!(matches!(screen.on_key(KeyCode::Left.into()), Outcome::Sort(Sort::Drops)));
        assert!(text(&screen, 60).contains("DROPS/S"));
    }
}
