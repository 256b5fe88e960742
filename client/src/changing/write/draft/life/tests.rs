//! Checks the life of a draft against a model of a file, its programs and its store, in every order of a few steps.

use super::*;

/// Something that a program, its user or the mount does. The number is that of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open(usize),
    Write(usize),
    FailWrite(usize),
    Empty(usize),
    Sync(usize),
    Close(usize),
    Kill(usize),
    /// The last task that was started gets its turn.
    RunTask,
    LogIsDue,
    Rename,
    Remove,
    Takeover,
    ShutDown,
    Crash,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Program {
    Waiting,
    Open { has_written: bool },
    Ended,
}

/// One path, which two programs open once each.
#[derive(Debug, Clone)]
struct Model {
    life: Life,
    is_log: bool,
    programs: [Program; 2],
    /// True if the store has bytes at the path.
    is_stored: bool,
    change: Change,
    /// True if a replacement lacks a write, since it was last emptied.
    has_gap: bool,
    /// True if a killed program has changed a replacement, and no living one since.
    has_dead_bytes: bool,
    has_name: bool,
    /// True if the changes were dropped with an error or on request, or are kept for their user.
    is_accounted_for: bool,
    has_task: bool,
    has_ended: bool,
    steps: Vec<Step>,
}

impl Model {
    fn new(is_stored: bool, is_log: bool) -> Self {
        Self {
            life: Life::default(),
            is_log,
            programs: [Program::Waiting; 2],
            is_stored,
            change: if is_stored {
                Change::None
            } else {
                Change::Addition
            },
            has_gap: false,
            has_dead_bytes: false,
            has_name: true,
            is_accounted_for: false,
            has_task: false,
            has_ended: false,
            steps: Vec::new(),
        }
    }

    fn open_programs(&self) -> usize {
        let is_open = |program: &&Program| matches!(program, Program::Open { .. });
        self.programs.iter().filter(is_open).count()
    }

    /// Returns the steps that can happen now.
    fn next_steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (n, program) in self.programs.iter().enumerate() {
            match program {
                Program::Waiting if self.has_name => steps.push(Step::Open(n)),
                Program::Open { .. } => {
                    let own = [
                        Step::Write,
                        Step::FailWrite,
                        Step::Empty,
                        Step::Sync,
                        Step::Close,
                        Step::Kill,
                    ];
                    steps.extend(own.map(|step| step(n)));
                }
                _ => {}
            }
        }
        steps.extend(self.has_task.then_some(Step::RunTask));
        if self.open_programs() > 0 || self.has_task {
            steps.extend([Step::LogIsDue, Step::ShutDown, Step::Crash]);
            if self.has_name {
                steps.extend([Step::Rename, Step::Remove, Step::Takeover]);
            }
        }
        steps.retain(|_| !self.has_ended);
        steps
    }

    #[track_caller]
    fn check(&self, holds: bool, rule: &str) {
        assert!(holds, "{rule}: {self:#?}");
    }

    /// Raises `event`, and does what the life says. `is_asked` says that a living program wants the file stored.
    /// Returns whether the call succeeds.
    fn raise(&mut self, event: Event, is_asked: bool) -> bool {
        match self.life.on(event, self.change) {
            Action::Send | Action::SendOrKeep => self.send(is_asked),
            Action::Refuse(_) => {
                self.check(self.has_gap || !self.has_name, "a whole file is refused");
                // A close tells of a failed write once, if the store lacks nothing else.
                self.has_gap &= event != Event::Close || self.change != Change::None;
                return false;
            }
            Action::Discard(_) => {
                self.check(self.has_gap, "a whole file is dropped");
                (self.has_name, self.is_accounted_for) = (false, true);
                return false;
            }
            Action::Keep => {
                self.check(
                    self.has_dead_bytes && !self.is_log,
                    "a file of living programs is given up",
                );
                (self.has_name, self.is_accounted_for) = (false, true);
            }
            Action::LeaveInStaging => self.is_accounted_for = true,
            Action::Settle => self.has_task = true,
            Action::Free => self.has_gap = false,
            Action::Nothing | Action::Report | Action::StartTimer => {}
        }
        true
    }

    fn send(&mut self, is_asked: bool) {
        self.check(self.has_name, "a file without a name is sent");
        self.check(!self.has_gap, "a file with a gap is sent");
        if !self.is_log && self.change == Change::Replacement {
            self.check(
                is_asked || self.open_programs() == 0,
                "an open file replaces another unasked",
            );
            self.check(
                is_asked || !self.has_dead_bytes,
                "a killed program replaces a file",
            );
        }
        self.is_stored = true;
        (self.change, self.has_dead_bytes) = (Change::None, false);
    }

    fn end_program(&mut self, n: usize) {
        self.programs[n] = Program::Ended;
        self.raise(Event::Released, false);
    }

    fn take(&mut self, step: Step) {
        self.steps.push(step);
        let is_given_up = self.life.given_up().is_some();
        match step {
            Step::Open(n) => {
                self.programs[n] = Program::Open { has_written: false };
                self.raise(Event::Opened, false);
                if self.is_log {
                    self.raise(Event::BecameLog, false);
                }
            }
            Step::Write(_) | Step::Empty(_) if is_given_up => {}
            Step::Write(n) => {
                self.programs[n] = Program::Open { has_written: true };
                self.change = match self.change {
                    Change::None => Change::Addition,
                    change => change,
                };
                // A living program that changes the file further takes over what a killed one has left.
                self.has_dead_bytes = false;
                self.raise(Event::Wrote, false);
            }
            Step::Empty(n) => {
                self.programs[n] = Program::Open { has_written: true };
                self.change = if self.is_stored {
                    Change::Replacement
                } else {
                    Change::Addition
                };
                (self.has_gap, self.has_dead_bytes) = (false, false);
                self.raise(Event::Emptied, false);
            }
            Step::FailWrite(n) => {
                self.programs[n] = Program::Open { has_written: true };
                self.has_gap |= self.change == Change::Replacement;
                self.raise(Event::Failed(Flaw::FailedWrite), false);
            }
            Step::Sync(_) | Step::Rename | Step::Close(_) => {
                let was_removed = !self.has_name && !is_given_up;
                let must_fail = !was_removed && (self.has_gap || is_given_up);
                let is_close = matches!(step, Step::Close(_));
                let has_succeeded =
                    self.raise(if is_close { Event::Close } else { Event::Sync }, true);
                self.check(has_succeeded != must_fail, "the call has the wrong result");
                let is_stored = self.change == Change::None;
                self.check(
                    !has_succeeded || was_removed || is_stored,
                    "success without a stored file",
                );
                if let Step::Close(n) = step {
                    self.end_program(n);
                }
            }
            Step::Kill(n) => {
                let has_written = self.programs[n] == Program::Open { has_written: true };
                let is_alone = self.open_programs() == 1;
                self.has_dead_bytes |=
                    (has_written || is_alone) && self.change == Change::Replacement;
                let is_due = self.is_log || self.change == Change::Addition;
                let shares_handle = false;
                self.raise(
                    Event::Killed(WriterDeath {
                        has_written,
                        shares_handle,
                    }),
                    false,
                );
                let is_sent = self.change == Change::None;
                self.check(
                    !is_due || self.has_gap || !self.has_name || is_sent,
                    "the bytes of a killed program are not sent",
                );
                self.end_program(n);
            }
            Step::RunTask => {
                self.has_task = false;
                self.raise(Event::Settle, false);
            }
            Step::LogIsDue => {
                self.raise(Event::LogIsDue, false);
                let is_due =
                    self.is_log && self.open_programs() > 0 && self.has_name && !self.has_gap;
                self.check(!is_due || self.change == Change::None, "a log is not sent");
            }
            Step::Remove => {
                (self.has_name, self.is_accounted_for) = (false, true);
                self.raise(Event::Removed, false);
            }
            Step::Takeover => {
                let saved = postcard::to_vec(&self.life.save().unwrap_or_default()).unwrap();
                self.life = Life::resume(postcard::from_bytes(&saved).unwrap(), true);
                self.has_task = false;
                // The new process holds a handle of its own, until it has opened those of the programs.
                for _ in 0..=self.open_programs() {
                    self.raise(Event::Opened, false);
                }
                self.raise(Event::Released, false);
            }
            Step::ShutDown => {
                self.has_ended = true;
                self.raise(Event::ShutDown, false);
            }
            Step::Crash => {
                let crash = Crash {
                    was_sending: false,
                    had_power: true,
                    has_all_bytes: true,
                    is_base_current: true,
                };
                self.check(
                    crash.reason_to_keep().is_some(),
                    "an open file is sent after a crash",
                );
                (self.has_ended, self.is_accounted_for) = (true, true);
            }
        }
        let is_over = self.has_ended || (self.open_programs() == 0 && !self.has_task);
        let is_safe = self.change == Change::None || self.is_accounted_for;
        self.check(!is_over || is_safe, "changes vanish unnoticed");
    }

    /// Takes all sequences of up to `depth` more steps, and returns their number.
    fn explore(&self, depth: u32) -> u64 {
        let steps = self.next_steps().into_iter().filter(|_| depth > 0);
        let below = steps.map(|step| {
            let mut next = self.clone();
            next.take(step);
            next.explore(depth - 1)
        });
        1 + below.sum::<u64>()
    }
}

#[test]
fn all_but_unfinished_replacements_are_sent_and_nothing_vanishes_unnoticed() {
    for (is_stored, is_log) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut model = Model::new(is_stored, is_log);
        model.take(Step::Open(0));
        assert!(model.explore(5) > 50_000);
    }
}

#[test]
fn a_failed_change_of_the_size_counts_until_the_next_change() {
    let mut life = Life::default();
    let mut on = |event| life.on(event, Change::Replacement);
    let _ = on(Event::Opened);
    let _ = on(Event::Failed(Flaw::FailedResize));
    assert_eq!(on(Event::Sync), Action::Refuse(Flaw::FailedResize));
    let _ = on(Event::Wrote);
    assert_eq!(on(Event::Sync), Action::Send);
    let _ = on(Event::Failed(Flaw::FailedWrite));
    let _ = on(Event::Failed(Flaw::FailedResize));
    let _ = on(Event::Wrote);
    assert_eq!(on(Event::Close), Action::Discard(Some(Flaw::FailedWrite)));
}

#[test]
fn an_addition_is_held_back_only_by_a_lost_lock_or_a_gap_in_a_private_file() {
    let (gap, refused) = (Flaw::FailedWrite, Flaw::FailedResize);
    for (purpose, event, action) in [
        (Purpose::Shared, Event::Failed(gap), Action::Send),
        (Purpose::Shared, Event::Failed(refused), Action::Send),
        (Purpose::Private, Event::Failed(refused), Action::Send),
        (Purpose::Private, Event::Failed(gap), Action::Refuse(gap)),
        (Purpose::Shared, Event::LockLost, Action::Refuse(gap)),
    ] {
        let mut life = Life::new(purpose);
        let _ = life.on(Event::Opened, Change::Addition);
        let _ = life.on(event, Change::Addition);
        assert_eq!(life.on(Event::Sync, Change::Addition), action, "{event:?}");
    }
}

#[test]
fn a_file_with_a_refused_page_is_sent_only_after_it_was_emptied() {
    let flaw = Flaw::RefusedPage;
    for purpose in [Purpose::Shared, Purpose::Log] {
        for change in [Change::None, Change::Addition, Change::Replacement] {
            let mut life = Life::new(purpose);
            for event in [
                Event::Opened,
                Event::Failed(flaw),
                Event::Failed(Flaw::FailedWrite),
                Event::Wrote,
                Event::LogIsDue,
            ] {
                assert_eq!(life.on(event, change), Action::Nothing, "{event:?}");
            }
            let last = |events: &[Event]| {
                let mut life = life;
                events.iter().fold(None, |_, it| Some(life.on(*it, change)))
            };
            let given_up = Some(Action::Discard(Some(flaw)));
            assert_eq!(last(&[Event::Sync]), Some(Action::Refuse(flaw)));
            assert_eq!(last(&[Event::Close]), given_up);
            assert_eq!(last(&[Event::Released]), Some(Action::Settle));
            assert_eq!(last(&[Event::Released, Event::Settle]), given_up);
            assert_eq!(last(&[Event::Emptied, Event::Close]), Some(Action::Send));
        }
    }
}

#[test]
fn the_saved_format_is_unchanged() {
    let lives = [
        (SavedLife(Purpose::Log, Stage::Orphaned), &[2, 1][..]),
        (
            SavedLife(Purpose::Private, Stage::Flawed(Flaw::FailedWrite)),
            &[1, 2, 0],
        ),
        (
            SavedLife(Purpose::Shared, Stage::Flawed(Flaw::FailedResize)),
            &[0, 2, 1],
        ),
        (
            SavedLife(Purpose::Shared, Stage::Flawed(Flaw::RefusedPage)),
            &[0, 2, 4],
        ),
    ];
    for (life, bytes) in lives {
        assert_eq!(postcard::to_vec(&life).unwrap(), bytes);
    }
}
