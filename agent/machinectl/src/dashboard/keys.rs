//! Maps terminal input to dashboard actions.

use ratatui::crossterm::event::{Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use super::state::{View, Wish};

/// The effect of a terminal event on the dashboard.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meant {
    Quit,
    Wish(Wish),
    /// No action. The dashboard still redraws, because the terminal may have been resized.
    Nothing,
}

/// How many lines Page Up and Page Down scroll.
const PAGE: isize = 10;

pub(super) fn meant(event: &Event) -> Meant {
    let Event::Key(key) = event else {
        return Meant::Nothing;
    };
    if key.kind == KeyEventKind::Release {
        return Meant::Nothing;
    }
    if quits(key) {
        return Meant::Quit;
    }
    let wish = match key.code {
        KeyCode::Up | KeyCode::Char('k') => Wish::Machine(-1),
        KeyCode::Down | KeyCode::Char('j') => Wish::Machine(1),
        KeyCode::Left | KeyCode::Char('h') => Wish::Unit(-1),
        KeyCode::Right | KeyCode::Char('l') => Wish::Unit(1),
        KeyCode::Tab => Wish::NextView,
        KeyCode::BackTab => Wish::ViewBefore,
        KeyCode::PageUp => Wish::Scroll(-PAGE),
        KeyCode::PageDown | KeyCode::Char(' ') => Wish::Scroll(PAGE),
        KeyCode::End => Wish::End,
        KeyCode::Char(digit @ '1'..='4') => {
            let at = usize::from(digit as u8 - b'1');
            Wish::View(View::ALL[at].0)
        }
        _ => return Meant::Nothing,
    };
    Meant::Wish(wish)
}

fn quits(key: &KeyEvent) -> bool {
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
    fn keys_mean_what_the_last_line_says() {
        let key = |code| meant(&Event::Key(KeyEvent::new(code, KeyModifiers::NONE)));
        assert_eq!(key(KeyCode::Char('q')), Meant::Quit);
        assert_eq!(key(KeyCode::Char('c')), Meant::Nothing);
        assert_eq!(key(KeyCode::Down), Meant::Wish(Wish::Machine(1)));
        assert_eq!(key(KeyCode::Char('3')), Meant::Wish(Wish::View(View::Logs)));
        let control = KeyEvent::new(KeyCode::Char('c'), KeyModifiers::CONTROL);
        assert_eq!(meant(&Event::Key(control)), Meant::Quit);
        assert_eq!(meant(&Event::Resize(80, 24)), Meant::Nothing);
    }
}
