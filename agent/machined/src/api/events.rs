//! Streams events: first the retained events from a given number, then live events. A `gap` event
//! marks any that are missing.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::Stream;
use futures_util::stream::unfold;
use tokio::sync::broadcast::{Receiver, error::RecvError};

use crate::status::{Event, StatusBoard};

/// Streams the events starting at number `from`. With `follow`, the stream continues with live
/// events and never ends.
pub(super) fn stream_events(
    board: Arc<StatusBoard>,
    from: u64,
    follow: bool,
) -> impl Stream<Item = Event> + Send + 'static {
    let mut cursor = EventCursor::new(board, from, follow);
    // Numbering restarts with the agent, so a number that is not assigned yet comes from an earlier
    // run.
    if from > cursor.board.last_event_number() + 1 {
        cursor = EventCursor::new(cursor.board, 0, follow);
        let message = format!(
            "cannot resume from event {from}: event numbers started again when the agent restarted; showing all events"
        );
        cursor.queue.push_front(gap_event(0, message));
    }
    unfold(cursor, |mut cursor| async move {
        Some((cursor.next().await?, cursor))
    })
}

struct EventCursor {
    board: Arc<StatusBoard>,
    queue: VecDeque<Event>,
    live: Receiver<Event>,
    // The number of the next event if none is missing, or 0 to accept any number.
    expected: u64,
    follow: bool,
}

impl EventCursor {
    fn new(board: Arc<StatusBoard>, from: u64, follow: bool) -> Self {
        let (retained, live) = board.replay_events_and_subscribe(from);
        Self {
            board,
            queue: retained.into(),
            live,
            expected: from,
            follow,
        }
    }

    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Some(self.report_gap_before(event));
            }
            if !self.follow {
                return None;
            }
            match self.live.recv().await {
                Ok(event) if event.number < self.expected => {}
                Ok(event) => self.queue.push_back(event),
                // This reader fell behind the channel. The status board still retains most of the
                // missed events.
                Err(RecvError::Lagged(_)) => {
                    let (retained, live) = self.board.replay_events_and_subscribe(self.expected);
                    (self.queue, self.live) = (retained.into(), live);
                }
                Err(RecvError::Closed) => return None,
            }
        }
    }

    fn report_gap_before(&mut self, event: Event) -> Event {
        let missing = event.number.saturating_sub(self.expected);
        if self.expected > 0 && missing > 0 {
            self.expected = event.number;
            let message = format!("{missing} events were dropped from the event history");
            let note = gap_event(event.number - 1, message);
            self.queue.push_front(event);
            return note;
        }
        if event.number > 0 {
            self.expected = event.number + 1;
        }
        event
    }
}

// Creates a `gap` event. It carries the last missing number, so that a client that resumes after it
// misses nothing more.
fn gap_event(number: u64, message: String) -> Event {
    let time_ms = machine_node::time::now_ms();
    Event {
        number,
        time_ms,
        kind: "gap",
        object: "events".to_owned(),
        message,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    fn board(events: u64) -> Arc<StatusBoard> {
        let board = Arc::new(StatusBoard::default());
        for number in 1..=events {
            board.emit_event("stage", "host", format!("event {number}"));
        }
        board
    }

    #[tokio::test]
    async fn stream_without_follow_replays_events_from_the_requested_number_and_ends() {
        let stream = stream_events(board(5), 3, false);
        let numbers: Vec<_> = stream.map(|e| e.number).collect().await;
        assert_eq!(numbers, [3, 4, 5]);
    }

    #[tokio::test]
    async fn replays_then_follows_without_gaps_or_duplicates() {
        let board = board(2);
        let stream = stream_events(Arc::clone(&board), 0, true);
        tokio::pin!(stream);
        board.emit_event("stage", "host", "event 3");
        let mut numbers = Vec::new();
        for _ in 0..3 {
            numbers.push(stream.next().await.unwrap().number);
        }
        board.emit_event("stage", "host", "event 4");
        numbers.push(stream.next().await.unwrap().number);
        assert_eq!(numbers, [1, 2, 3, 4]);
    }

    #[tokio::test]
    async fn reports_a_gap_for_events_dropped_from_the_history() {
        let events: Vec<_> = stream_events(board(600), 1, false).collect().await;
        assert_eq!(
            (events[0].kind, events[0].number),
            ("gap", events[1].number - 1)
        );
        assert_eq!(
            events[0].message,
            "88 events were dropped from the event history"
        );
        assert_eq!(events.last().unwrap().number, 600);
        let all = stream_events(board(600), 0, false)
            .collect::<Vec<_>>()
            .await;
        assert_eq!(
            all.len(),
            512,
            "a request for all stored events must not report a gap"
        );
    }

    #[tokio::test]
    async fn slow_reader_gets_a_gap_event_and_stays_subscribed() {
        let board = board(1);
        let stream = stream_events(Arc::clone(&board), 0, true);
        tokio::pin!(stream);
        assert_eq!(stream.next().await.unwrap().number, 1);
        for number in 2..=1500 {
            board.emit_event("stage", "host", format!("event {number}"));
        }
        let gap = stream.next().await.unwrap();
        assert_eq!(gap.kind, "gap");
        assert_eq!(stream.next().await.unwrap().number, gap.number + 1);
    }

    #[tokio::test]
    async fn start_number_beyond_the_newest_event_yields_a_gap_and_then_all_events() {
        let events: Vec<_> = stream_events(board(2), 900, false).collect().await;
        assert_eq!(events[0].kind, "gap");
        assert_eq!((events[1].number, events[2].number), (1, 2));
    }
}
