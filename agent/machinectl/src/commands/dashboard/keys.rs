//! Maps terminal input to dashboard actions.

use ratatui::crossterm::event::{Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use super::state::{DetailTab, NavigationAction};

/// The effect of a terminal event on the dashboard.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TerminalEventOutcome {
    Quit,
    Action(NavigationAction),
    /// No action. The dashboard still redraws, because the terminal may have been resized.
    Redraw,
}

/// How many lines Page Up and Page Down scroll.
const PAGE_LINES: isize = 10;

pub(super) fn interpret_event(event: &Event) -> TerminalEventOutcome {
    let Event::Key(key) = event else {
        return TerminalEventOutcome::Redraw;
    };
    if key.kind == KeyEventKind::Release {
        return TerminalEventOutcome::Redraw;
    }
    if is_quit_key(key) {
        return TerminalEventOutcome::Quit;
    }
    let action = match key.code {
        KeyCode::Up | KeyCode::Char('k') => NavigationAction::MoveMachine(-1),
        KeyCode::Down | KeyCode::Char('j') => NavigationAction::MoveMachine(1),
        KeyCode::Left | KeyCode::Char('h') => NavigationAction::MoveUnit(-1),
        KeyCode::Right | KeyCode::Char('l') => NavigationAction::MoveUnit(1),
        KeyCode::Tab => NavigationAction::NextTab,
        KeyCode::BackTab => NavigationAction::PreviousTab,
        KeyCode::PageUp => NavigationAction::Scroll(-PAGE_LINES),
        KeyCode::PageDown | KeyCode::Char(' ') => NavigationAction::Scroll(PAGE_LINES),
        KeyCode::End => NavigationAction::End,
        KeyCode::Char(digit @ '1'..='5') => {
            let at = usize::from(digit as u8 - b'1');
            NavigationAction::SelectTab(DetailTab::TABS_WITH_LABELS[at].0)
        }
        _ => return TerminalEventOutcome::Redraw,
    };
    TerminalEventOutcome::Action(action)
}

fn is_quit_key(key: &KeyEvent) -> bool {
    let control = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Char('c') => control,
        KeyCode::Char('q') | KeyCode::Esc => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn q_and_ctrl_c_quit_down_selects_the_next_machine_and_3_opens_logs() {
        let key = |code| interpret_event(&Event::Key(KeyEvent::new(code, KeyModifiers::NONE)));
        assert_eq!(key(KeyCode::Char('q')), TerminalEventOutcome::Quit);
        assert_eq!(key(KeyCode::Char('c')), TerminalEventOutcome::Redraw);
        assert_eq!(
            key(KeyCode::Down),
            TerminalEventOutcome::Action(NavigationAction::MoveMachine(1))
        );
        assert_eq!(
            key(KeyCode::Char('3')),
            TerminalEventOutcome::Action(NavigationAction::SelectTab(DetailTab::Logs))
        );
        let control = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        assert_eq!(
            interpret_event(&Event::Key(control)),
            TerminalEventOutcome::Quit
        );
        assert_eq!(
            interpret_event(&Event::Resize(80, 24)),
            TerminalEventOutcome::Redraw
        );
    }
}
