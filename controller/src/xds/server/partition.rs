//! What a controller that is cut off learns from its clients. Whether others know more it cannot ask them; but a client that is sent away and finds a better one
//! stays there, and one that finds none comes back. So a few go first, and the rest follows or stays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Looks at first, while clients of controllers that are gone may tell that there is no other.
const LISTENING: u32 = 10;
/// Streams that go first.
const SCOUTS: usize = 3;
/// Looks after that: a client tries the others for some seconds each.
const WAITING: u32 = 30;
/// So many clients that come back are no accident: one may know no other controller.
const ENOUGH: usize = 2;
/// What a client asks for within this is one try: some have a stream for each type.
const ONE_TRY: Duration = Duration::from_secs(5);
/// Who has come back counts for so long: nobody is sent away again and again.
const MEMORY: Duration = Duration::from_secs(300);

/// A controller's time without the others.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    /// Looks in a row at which nobody had come back.
    looks: u32,
    /// Who has asked for a stream meanwhile, by node.
    asked: BTreeMap<String, Asked>,
}

/// When a client has asked.
#[derive(Debug)]
struct Asked {
    first: Instant,
    last: Instant,
}

impl Isolation {
    /// Notes that a client asks for a stream.
    pub(super) fn ask(&mut self, node: String, now: Instant) {
        let new = Asked {
            first: now,
            last: now,
        };
        self.asked.entry(node).or_insert(new).last = now;
    }

    /// How many streams are to go now, where it may be `pace` at once. Asked once a second.
    pub(super) fn look(&mut self, pace: usize, now: Instant) -> usize {
        self.asked.retain(|_, asked| now < asked.last + MEMORY);
        let returns = |asked: &&Asked| asked.last >= asked.first + ONE_TRY;
        if self.asked.values().filter(returns).count() >= ENOUGH {
            self.looks = 0;
            return 0;
        }
        self.looks += 1;
        match self.looks {
            LISTENING => SCOUTS,
            _ if self.others_know_more() => pace,
            _ => 0,
        }
    }

    /// Whether clients that went have stayed away.
    pub(super) fn others_know_more(&self) -> bool {
        self.looks > LISTENING + WAITING
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const PACE: usize = 20;

    /// So many seconds, in each of which these clients ask. Answers how many streams went.
    fn pass(isolation: &mut Isolation, now: &mut Instant, seconds: u32, asking: &[&str]) -> usize {
        let mut gone = 0;
        for _ in 0..seconds {
            *now += SECOND;
            for node in asking {
                isolation.ask((*node).to_owned(), *now);
            }
            gone += isolation.look(PACE, *now);
        }
        gone
    }

    #[test]
    fn a_few_go_first_and_the_rest_follows_where_they_stay_away() {
        let (mut isolation, mut now) = (Isolation::default(), Instant::now());
        assert_eq!(pass(&mut isolation, &mut now, LISTENING, &[]), SCOUTS);
        // One that knows no other controller holds nobody.
        let alone = &["shop/alone"];
        assert_eq!(pass(&mut isolation, &mut now, WAITING, alone), 0);
        assert!(!isolation.others_know_more());
        assert_eq!(pass(&mut isolation, &mut now, 2, alone), 2 * PACE);
        assert!(isolation.others_know_more());
    }

    #[test]
    fn nobody_follows_those_who_come_back() {
        let (mut isolation, mut now) = (Isolation::default(), Instant::now());
        assert_eq!(pass(&mut isolation, &mut now, LISTENING, &[]), SCOUTS);
        let back = &["shop/a", "shop/b", "shop/c"];
        assert_eq!(pass(&mut isolation, &mut now, 3_600, back), 0);
        assert!(!isolation.others_know_more());
        // The others are there again, and this one is still cut off.
        let later = pass(&mut isolation, &mut now, 600, &[]);
        assert!(later > SCOUTS, "{later}");
    }

    #[test]
    fn nobody_goes_where_clients_of_others_have_found_none() {
        let (mut isolation, mut now) = (Isolation::default(), Instant::now());
        let lost = &["shop/a", "shop/b"];
        assert_eq!(pass(&mut isolation, &mut now, 3_600, lost), 0);
    }

    #[test]
    fn streams_that_open_together_are_one_try() {
        let (mut isolation, mut now) = (Isolation::default(), Instant::now());
        for _ in 0..4 {
            isolation.ask("shop/a".to_owned(), now);
            isolation.ask("shop/b".to_owned(), now);
        }
        assert_eq!(pass(&mut isolation, &mut now, LISTENING, &[]), SCOUTS);
    }
}
