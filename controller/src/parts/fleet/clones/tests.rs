use super::*;

const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);

fn start(number: u8) -> StartId {
    StartId::from_random([number; 16])
}

fn starts(numbers: &[u8]) -> Vec<StartId> {
    numbers.iter().copied().map(start).collect()
}

fn chain_value(number: u64) -> Digest {
    Digest::of(&number.to_be_bytes())
}

fn address(number: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, number])
}

fn instance_at(number: u8) -> Instance {
    Instance {
        start_id: Some(start(number)),
        boot_id: None,
        address: address(number),
        first_seen_at: NOW,
        last_seen_at: None,
        memory_lost: false,
    }
}

/// Current start 5, seen over challenges 100 to 200, after 4 and 3. Start 9 was rejected.
fn known_lineage() -> (Lineage, ChainState) {
    let lineage = Lineage {
        heard: vec![instance_at(5), instance_at(4)],
        superseded: starts(&[4, 3]),
        refused: starts(&[9]),
        ..empty_lineage()
    };
    let chain_state = ChainState {
        first: 100,
        last: 200,
        last_exchange: Some(ChainExchange { presented: Some(chain_value(1)), given: Some(chain_value(2)) }),
        dropped: VecDeque::from([chain_value(7)]),
    };
    (lineage, chain_state)
}

/// A claim with default values.
fn claim_with<'a>(
    start: Option<&'a StartId>,
    former: &'a [StartId],
    chain: Option<Digest>,
    order: u128,
) -> InstanceClaim<'a> {
    InstanceClaim { start, former, chain, boot: None, from: address(1), order }
}

#[test]
fn decision_table() {
    use CloneEvidence::{NoStart, StaleChain, Superseded, TwoStarts};
    use HeartbeatVerdict::{Frozen, Late, Present, Refused, Successor};
    let (lineage, chain_state) = known_lineage();
    // start | former | chain | order of its challenge | verdict
    type Case = (Option<u8>, &'static [u8], Option<u64>, u128, HeartbeatVerdict);
    let rows: &[Case] = &[
        // The current start may present the value it was given, or the previous one if the answer was lost, and nothing
        // else.
        (Some(5), &[4, 3], Some(2), 201, Present),
        (Some(5), &[4, 3], Some(1), 201, Present),
        (Some(5), &[4, 3], Some(2), 200, Present),
        (Some(5), &[4, 3], Some(3), 201, Frozen(StaleChain)),
        (Some(5), &[4, 3], None, 201, Frozen(StaleChain)),
        // A report overtaken by a later one is not evidence.
        (Some(5), &[4, 3], Some(3), 199, Late),
        (Some(5), &[4, 3], None, 150, Late),
        // The instance that skipped a value never received it.
        (Some(5), &[4, 3], Some(7), 201, Frozen(StaleChain)),
        (Some(5), &[4, 3], Some(7), 199, Frozen(StaleChain)),
        // A successor of the current start, however many starts lie between.
        (Some(6), &[5, 4, 3], None, 201, Successor),
        (Some(6), &[8, 7, 5, 4], None, 201, Successor),
        (Some(6), &[5, 9], None, 201, Successor),
        // A superseded start.
        (Some(4), &[3], Some(9), 201, Frozen(Superseded)),
        (Some(4), &[3], Some(9), 100, Frozen(Superseded)),
        (Some(4), &[3], Some(9), 99, Late),
        (Some(3), &[], None, 201, Frozen(Superseded)),
        // Another start from the same predecessor; a restored state; an unknown state.
        (Some(6), &[4, 3], None, 201, Frozen(TwoStarts)),
        (Some(6), &[3], None, 201, Frozen(TwoStarts)),
        (Some(6), &[4, 5], None, 201, Frozen(TwoStarts)),
        (Some(6), &[8, 7], None, 201, Frozen(TwoStarts)),
        // It names no predecessor and no boot, so nothing ties it to the current machine.
        (Some(6), &[], None, 201, Frozen(TwoStarts)),
        // A rejected start, and its successors.
        (Some(9), &[4], None, 201, Refused),
        (Some(6), &[9, 5, 4], None, 201, Refused),
        (Some(6), &[8, 9, 4], None, 201, Refused),
        // An agent that has reported a start must keep doing so.
        (None, &[], None, 201, Frozen(NoStart)),
    ];
    for (at, (own, former, chain, order, want)) in rows.iter().enumerate() {
        let (own, former) = (own.map(start), starts(former));
        let claim = claim_with(own.as_ref(), &former, chain.map(chain_value), *order);
        assert_eq!(classify_heartbeat(Some(&lineage), &chain_state, &claim), *want, "row {at}");
    }
    // No start is known yet.
    let own = start(1);
    assert_eq!(
        classify_heartbeat(None, &chain_state, &claim_with(None, &[], None, 1)),
        HeartbeatVerdict::NoStartReported
    );
    assert_eq!(
        classify_heartbeat(None, &chain_state, &claim_with(Some(&own), &starts(&[2]), Some(chain_value(1)), 1)),
        HeartbeatVerdict::Fresh
    );
    // While frozen, all instances are treated alike.
    let frozen = Lineage { frozen_at: Some(NOW), ..lineage.clone() };
    for own in [None, Some(start(5)), Some(start(4)), Some(start(9)), Some(start(77))] {
        assert_eq!(
            classify_heartbeat(Some(&frozen), &chain_state, &claim_with(own.as_ref(), &[], None, 999)),
            HeartbeatVerdict::AlreadyFrozen
        );
    }
    // A restarted controller issued values that were never written down.
    let restarted = ChainState::default();
    let own = start(5);
    for chain in [None, Some(chain_value(1)), Some(chain_value(99))] {
        assert_eq!(classify_heartbeat(Some(&lineage), &restarted, &claim_with(Some(&own), &[], chain, 1)), Present);
    }
    let own = start(4);
    assert_eq!(
        classify_heartbeat(Some(&lineage), &restarted, &claim_with(Some(&own), &[], None, 1)),
        Frozen(Superseded)
    );
}

/// `starts.json` was lost, which shows in that the machine names no earlier start.
#[test]
fn state_loss_is_accepted_only_within_one_boot() {
    use CloneEvidence::TwoStarts;
    use HeartbeatVerdict::{AlreadyFrozen, Frozen, Refused, Successor};
    let (mut lineage, chain_state) = known_lineage();
    let boot = |digit: char| -> BootId {
        format!("{}-0000-4000-8000-000000000000", digit.to_string().repeat(8)).parse().unwrap()
    };
    let (here, other_boot) = (boot('a'), boot('b'));
    lineage.heard[0].boot_id = Some(here.clone());
    let own = start(6);
    let lost = InstanceClaim { boot: Some(&here), ..claim_with(Some(&own), &[], None, 201) };
    let former = starts(&[8]);
    // claim | verdict
    let rows = [
        (lost, Successor),
        (InstanceClaim { from: address(77), ..lost }, Successor),
        // A clone runs in a different boot, or names none.
        (InstanceClaim { boot: Some(&other_boot), ..lost }, Frozen(TwoStarts)),
        (InstanceClaim { boot: None, ..lost }, Frozen(TwoStarts)),
        // One that remembers something else has lost nothing.
        (InstanceClaim { former: &former, ..lost }, Frozen(TwoStarts)),
        (InstanceClaim { chain: Some(chain_value(2)), ..lost }, Frozen(TwoStarts)),
        // The current start reported over a later challenge, so both are running.
        (InstanceClaim { order: 200, ..lost }, Frozen(TwoStarts)),
    ];
    for (at, (claim, want)) in rows.iter().enumerate() {
        assert_eq!(classify_heartbeat(Some(&lineage), &chain_state, claim), *want, "row {at}");
        assert_eq!(
            classify_heartbeat(Some(&lineage), &ChainState::default(), &InstanceClaim { order: 1, ..*claim }),
            if at == 6 { Successor } else { *want },
            "row {at}, after a restart of the controller"
        );
    }
    // A decision stays in force; and the previous instance reported no boot.
    let own = start(9);
    assert_eq!(classify_heartbeat(Some(&lineage), &chain_state, &InstanceClaim { start: Some(&own), ..lost }), Refused);
    let frozen = Lineage { frozen_at: Some(NOW), ..lineage.clone() };
    assert_eq!(classify_heartbeat(Some(&frozen), &chain_state, &lost), AlreadyFrozen);
    lineage.heard[0].boot_id = None;
    assert_eq!(classify_heartbeat(Some(&lineage), &chain_state, &lost), Frozen(TwoStarts));
}

/// A false claim of lost state is exposed by the running machine's next heartbeat, like any clone.
#[test]
fn false_state_loss_is_exposed_by_next_heartbeat() {
    let boot: BootId = "aaaaaaaa-0000-4000-8000-000000000000".parse().unwrap();
    let (mut lineage, mut chain_state) = (None, ChainState::default());
    let (own, other) = (start(1), start(2));
    let say = |start, from, order, chain| InstanceClaim {
        boot: Some(&boot),
        from: address(from),
        ..claim_with(Some(start), &[], chain, order)
    };
    let first = apply_heartbeat(&mut lineage, &mut chain_state, &say(&own, 1, 1, None), Some(chain_value(1)), NOW);
    let lost = apply_heartbeat(&mut lineage, &mut chain_state, &say(&other, 2, 2, None), Some(chain_value(2)), NOW);
    assert_eq!((lost.verdict, lost.frozen), (HeartbeatVerdict::Successor, false));
    let heard =
        apply_heartbeat(&mut lineage, &mut chain_state, &say(&own, 1, 3, first.chain), Some(chain_value(3)), NOW);
    assert_eq!((heard.verdict, heard.frozen), (HeartbeatVerdict::Frozen(CloneEvidence::Superseded), true));
    assert_eq!(lineage.unwrap().instances.len(), 2);
}

#[test]
fn claimed_state_loss_cannot_restore_a_refused_instance() {
    let boot: BootId = "aaaaaaaa-0000-4000-8000-000000000000".parse().unwrap();
    let (mut lineage, mut chain_state) = (None, ChainState::default());
    let say = |start, order| InstanceClaim { boot: Some(&boot), ..claim_with(Some(start), &[], None, order) };
    let (own, thief) = (start(1), start(2));
    apply_heartbeat(&mut lineage, &mut chain_state, &say(&own, 1), Some(chain_value(1)), NOW);
    apply_heartbeat(&mut lineage, &mut chain_state, &say(&thief, 2), Some(chain_value(2)), NOW);
    assert!(apply_heartbeat(&mut lineage, &mut chain_state, &say(&own, 3), Some(chain_value(3)), NOW).frozen);
    let decision_row = build_keep_decision(lineage.as_ref(), &own, NOW).unwrap();
    apply_clone_decision(&mut lineage, &mut chain_state, &decision_row);
    let back = apply_heartbeat(&mut lineage, &mut chain_state, &say(&start(3), 4), Some(chain_value(4)), NOW);
    assert_eq!((back.verdict, back.frozen), (HeartbeatVerdict::Frozen(CloneEvidence::TwoStarts), true));
}

#[test]
fn restore_keeps_rejected_instances_out_and_frozen_ones_frozen() {
    let (mut lineage, _) = known_lineage();
    let verdict = |lineage: &Lineage, number, former: &[u8]| {
        let (own, former) = (start(number), starts(former));
        classify_heartbeat(Some(lineage), &ChainState::default(), &claim_with(Some(&own), &former, None, 1))
    };
    let mut frozen = Lineage { frozen_at: Some(NOW), ..lineage.clone() };
    frozen.forget_current_start();
    assert_eq!((&frozen.heard, verdict(&frozen, 5, &[4])), (&lineage.heard, HeartbeatVerdict::AlreadyFrozen));
    lineage.forget_current_start();
    assert_eq!(verdict(&lineage, 9, &[3]), HeartbeatVerdict::Refused);
    assert_eq!(verdict(&lineage, 10, &[9, 3]), HeartbeatVerdict::Refused);
    let without_start = claim_with(None, &[], None, 1);
    assert_eq!(classify_heartbeat(Some(&lineage), &ChainState::default(), &without_start), HeartbeatVerdict::Refused);
    for (number, former) in [(5, &[9][..]), (6, &[5, 9]), (40, &[39])] {
        assert_eq!(verdict(&lineage, number, former), HeartbeatVerdict::Fresh, "{number}");
    }
}

/// The view distinguishes lost state from two instances with their own history.
#[test]
fn freeze_records_whether_state_was_lost() {
    for (former, lost) in [(starts(&[]), true), (starts(&[8]), false)] {
        let (lineage, mut chain_state) = known_lineage();
        let (mut lineage, own) = (Some(lineage), start(6));
        assert!(
            apply_heartbeat(&mut lineage, &mut chain_state, &claim_with(Some(&own), &former, None, 201), None, NOW)
                .frozen
        );
        let lineage = lineage.unwrap();
        let shown: Vec<_> = lineage.instances.iter().map(|instance| instance.memory_lost).collect();
        assert_eq!(shown, [false, lost]);
        assert!(
            conflicting_instances(&lineage).iter().all(|instance| !instance.memory_lost),
            "the journal is as it was"
        );
        // When it reports again while frozen, it is still the one that lost its state.
        let mut lineage = Some(lineage);
        apply_heartbeat(&mut lineage, &mut chain_state, &claim_with(Some(&own), &former, None, 202), None, NOW);
        assert_eq!(lineage.unwrap().instances[1].memory_lost, lost);
    }
}

/// A model of the controller's handling of starts.
struct ControllerModel {
    lineage: Option<Lineage>,
    thread: ChainState,
    /// What is on its disk.
    written: Option<Lineage>,
    given: u64,
    order: u128,
}

/// A model of `lucia_agent::identity::starts`.
#[derive(Clone)]
struct AgentModel {
    start: u64,
    former: Vec<u64>,
    answered: bool,
    chain: Option<Digest>,
    from: IpAddr,
}

/// A report in flight.
struct InFlightReport {
    start: StartId,
    former: Vec<StartId>,
    chain: Option<Digest>,
    from: IpAddr,
    order: u128,
}

fn wide_start_id(number: u64) -> StartId {
    let mut bytes = [0; 16];
    bytes[8..].copy_from_slice(&number.to_be_bytes());
    StartId::from_random(bytes)
}

impl ControllerModel {
    fn new() -> Self {
        Self { lineage: None, thread: ChainState::default(), written: None, given: 0, order: 0 }
    }

    fn receive(&mut self, sent: &InFlightReport) -> HeartbeatEffect {
        self.given += 1;
        let InFlightReport { start, former, chain, from, order } = sent;
        let claim = InstanceClaim { start: Some(start), former, chain: *chain, boot: None, from: *from, order: *order };
        apply_heartbeat(&mut self.lineage, &mut self.thread, &claim, Some(chain_value(self.given)), NOW)
    }

    fn restart(&mut self) {
        self.lineage.clone_from(&self.written);
        self.thread = ChainState::default();
    }
}

impl AgentModel {
    fn new(from: u8) -> Self {
        Self { start: 1, former: Vec::new(), answered: false, chain: None, from: address(from) }
    }

    fn restart(&mut self, next: &mut u64) {
        self.chain = None;
        if self.answered {
            *next += 1;
            self.former.insert(0, self.start);
            self.former.truncate(8);
            self.start = *next;
            self.answered = false;
        }
    }

    fn send(&self, site: &mut ControllerModel) -> InFlightReport {
        site.order += 1;
        InFlightReport {
            start: wide_start_id(self.start),
            former: self.former.iter().copied().map(wide_start_id).collect(),
            chain: self.chain,
            from: self.from,
            order: site.order,
        }
    }

    /// `durable`: whether the write to disk succeeded.
    fn on_reply(&mut self, heard: &HeartbeatEffect, durable: bool) {
        self.answered |= durable;
        if self.answered && heard.chain.is_some() {
            self.chain = heard.chain;
        }
    }
}

/// One heartbeat and its answer.
fn exchange_heartbeat(site: &mut ControllerModel, agent: &mut AgentModel) -> HeartbeatEffect {
    let sent = agent.send(site);
    let heard = site.receive(&sent);
    agent.on_reply(&heard, true);
    heard
}

/// SplitMix64.
struct SplitMix64(u64);

impl SplitMix64 {
    fn below(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % below
    }
}

/// Everything that can happen to one machine and its controller: reboots, crashes before and after a start is written,
/// lost requests and answers, reordered requests, new addresses, and controllers that lose unwritten state. A hundred
/// runs of three thousand heartbeats each.
#[test]
fn nothing_that_happens_to_one_machine_freezes_it() {
    for seed in 0..100 {
        let mut draw = SplitMix64(seed);
        let (mut site, mut agent, mut next, mut written_at) = (ControllerModel::new(), AgentModel::new(1), 1, 1);
        let mut late: Vec<InFlightReport> = Vec::new();
        for turn in 0..3_000 {
            // A challenge is valid for two minutes, so anything delayed longer is rejected.
            late.retain(|sent| sent.order + 5 > site.order);
            let sent = agent.send(&mut site);
            let fate = draw.below(100);
            let heard = match fate {
                // It never arrives.
                0..5 => None,
                // It arrives after whatever is sent meanwhile.
                5..10 => {
                    late.push(sent);
                    None
                }
                _ => Some(site.receive(&sent)),
            };
            assert!(heard.is_none_or(|heard| !heard.frozen), "seed {seed}, turn {turn}: {heard:?}");
            match (heard, fate) {
                // The answer is lost.
                (Some(_), 10..15) | (None, _) => {}
                // The disk is full when it comes.
                (Some(heard), 15..18) => agent.on_reply(&heard, false),
                (Some(heard), _) => agent.on_reply(&heard, true),
            }
            match draw.below(100) {
                0..10 => {
                    agent.restart(&mut next);
                    // The record is written within minutes, and no machine restarts eight times meanwhile.
                    if heard.is_some() && next > written_at + 5 {
                        written_at = next;
                        site.written.clone_from(&site.lineage);
                    }
                }
                10..13 => agent.from = address(u8::try_from(draw.below(200)).unwrap()),
                13..23 if heard.is_some() => {
                    written_at = next;
                    site.written.clone_from(&site.lineage);
                }
                // Its challenge key is lost, which invalidates everything in flight.
                23..25 => {
                    site.restart();
                    late.clear();
                }
                25..40 if !late.is_empty() => {
                    let at = usize::try_from(draw.below(u64::try_from(late.len()).unwrap())).unwrap();
                    let heard = site.receive(&late.swap_remove(at));
                    assert!(!heard.frozen, "seed {seed}, turn {turn}: late: {heard:?}");
                }
                _ => {}
            }
        }
        assert!(next > 100, "{next} starts only");
    }
}

/// The original signs over the challenge from its last reply, so whatever the copy sends meanwhile is newer.
#[test]
fn busy_copy_cannot_hide_the_running_original() {
    type Trick = fn(&mut AgentModel, u64);
    let tricks: [(&str, Trick); 3] = [
        ("calls often", |_, _| ()),
        ("restarts often, and keeps the original's start known", |copy, call| {
            copy.restart(&mut (100 + call));
            copy.former = vec![copy.former[0], 2];
        }),
        ("pushes the original out, and poses as its predecessor", |copy, call| {
            copy.restart(&mut if call % 40 == 39 { 0 } else { 100 + call });
        }),
    ];
    for (name, trick) in tricks {
        let mut site = ControllerModel::new();
        let mut original = AgentModel { start: 2, former: vec![1], ..AgentModel::new(1) };
        exchange_heartbeat(&mut site, &mut original);
        let mut copy = AgentModel { from: address(2), ..original.clone() };
        let is_frozen = [0..40, 40..80].into_iter().any(|calls| {
            let sent = original.send(&mut site);
            for call in calls {
                trick(&mut copy, call);
                assert!(!exchange_heartbeat(&mut site, &mut copy).frozen, "{name}: only the original may expose it");
            }
            let heard = site.receive(&sent);
            original.on_reply(&heard, true);
            heard.frozen
        });
        assert!(is_frozen, "{name}");
    }
}

/// A restarted controller accepts any first value. The original must not be sent one that it could then repeat.
#[test]
fn copy_cannot_make_the_late_value_current() {
    let (mut site, mut original) = (ControllerModel::new(), AgentModel::new(1));
    exchange_heartbeat(&mut site, &mut original);
    site.restart();
    let sent = original.send(&mut site);
    exchange_heartbeat(&mut site, &mut AgentModel { chain: Some(late_chain_value()), ..original });
    assert!(site.receive(&sent).frozen);
}

/// A machine and a copy of its disk or memory, reporting independently, are frozen after at most two heartbeats each.
#[test]
fn clones_are_frozen_within_two_heartbeats() {
    for seed in 0..500 {
        let mut draw = SplitMix64(seed);
        let (mut site, mut one, mut next) = (ControllerModel::new(), AgentModel::new(1), 1);
        for _ in 0..=draw.below(5) {
            exchange_heartbeat(&mut site, &mut one);
            if draw.below(3) == 0 {
                one.restart(&mut next);
            }
        }
        let mut two = AgentModel { from: address(2), ..one.clone() };
        // A memory copy keeps running, while a disk copy starts again.
        if draw.below(2) == 0 {
            two.restart(&mut next);
        }
        let (mut beats, mut challenges) = ([0, 0], [site.order + 1, site.order + 2]);
        site.order += 2;
        let frozen = loop {
            let who = usize::try_from(draw.below(2)).unwrap();
            // Neither machine reports three times before the other reports once.
            let who = if beats[who] > beats[1 - who] { 1 - who } else { who };
            let agent = if who == 0 { &mut one } else { &mut two };
            let sent = InFlightReport { order: challenges[who], ..agent.send(&mut site) };
            let heard = site.receive(&sent);
            agent.on_reply(&heard, true);
            site.order += 1;
            challenges[who] = site.order;
            beats[who] += 1;
            if heard.frozen {
                break true;
            }
            if beats.iter().all(|beats| *beats > 2) {
                break false;
            }
        };
        assert!(frozen, "seed {seed}: not after {beats:?}");
        let frozen_lineage = site.lineage.as_ref().unwrap();
        assert_eq!(frozen_lineage.instances.len(), 2);
        // Both learn of it, and both are shown.
        for agent in [&mut one, &mut two] {
            let heard = exchange_heartbeat(&mut site, agent);
            assert_eq!((heard.frozen, heard.chain), (true, None));
        }
        let seen: Vec<_> = site.lineage.as_ref().unwrap().instances.iter().map(|instance| instance.address).collect();
        assert!(seen.contains(&address(1)) && seen.contains(&address(2)), "seed {seed}: {seen:?}");
    }
}

#[test]
fn a_restored_state_is_frozen() {
    let (mut site, mut agent, mut next) = (ControllerModel::new(), AgentModel::new(1), 1);
    assert!(!exchange_heartbeat(&mut site, &mut agent).frozen);
    let snapshot = agent.clone();
    for _ in 0..3 {
        agent.restart(&mut next);
        assert!(!exchange_heartbeat(&mut site, &mut agent).frozen);
    }
    let mut restored = snapshot;
    restored.restart(&mut next);
    assert!(exchange_heartbeat(&mut site, &mut restored).frozen);
}

/// The kept instance continues, whichever it is. The other stays refused for as long as it names the rejected start,
/// and then freezes the node again.
#[test]
fn decision_applies_to_both_instances_and_later_starts() {
    for keep_first in [true, false] {
        let (mut site, mut one, mut next) = (ControllerModel::new(), AgentModel::new(1), 1);
        exchange_heartbeat(&mut site, &mut one);
        let mut two = AgentModel { from: address(2), ..one.clone() };
        two.restart(&mut next);
        exchange_heartbeat(&mut site, &mut two);
        assert!(exchange_heartbeat(&mut site, &mut one).frozen);
        // An instance that restarts while frozen is still the same instance.
        two.restart(&mut next);
        assert!(exchange_heartbeat(&mut site, &mut two).frozen);
        assert_eq!(site.lineage.as_ref().unwrap().instances.len(), 2);

        let stays = wide_start_id(if keep_first { one.start } else { two.start });
        assert_eq!(build_keep_decision(site.lineage.as_ref(), &start(77), NOW), Err(KeepError::UnknownStart));
        let decision_row = build_keep_decision(site.lineage.as_ref(), &stays, NOW).unwrap();
        apply_clone_decision(&mut site.lineage, &mut site.thread, &decision_row);
        assert_eq!(build_keep_decision(site.lineage.as_ref(), &stays, NOW), Err(KeepError::NotFrozen));
        for turn in 0..=FORMER_STARTS_MAX {
            let (chosen, other) = if keep_first { (&mut one, &mut two) } else { (&mut two, &mut one) };
            for _ in 0..3 {
                let heard = exchange_heartbeat(&mut site, chosen);
                assert!(!heard.frozen && heard.chain.is_some(), "keep first {keep_first}, turn {turn}: {heard:?}");
                let heard = exchange_heartbeat(&mut site, other);
                assert_eq!(heard.verdict, HeartbeatVerdict::Refused, "keep first {keep_first}, turn {turn}");
                assert!(heard.frozen && heard.chain.is_none());
            }
            one.restart(&mut next);
            two.restart(&mut next);
        }
        let other = if keep_first { &mut two } else { &mut one };
        assert_eq!(exchange_heartbeat(&mut site, other).verdict, HeartbeatVerdict::Frozen(CloneEvidence::TwoStarts));
        assert_eq!(site.lineage.unwrap().last_refused.unwrap().address, other.from);
    }
}

#[test]
fn rejected_copy_cannot_have_the_chosen_instance_refused() {
    // The chosen start 5 descends from the rejected start 6, and may have been followed by 7.
    for (current, predecessor, is_restored) in [(5, 6, false), (5, 6, true), (7, 5, false), (7, 5, true)] {
        let (mut lineage, mut chain_state) = (Some(frozen_after_calls(&[])), ChainState::default());
        let decision = build_keep_decision(lineage.as_ref(), &start(5), NOW).unwrap();
        apply_clone_decision(&mut lineage, &mut chain_state, &decision);
        if is_restored {
            lineage.as_mut().unwrap().forget_current_start();
        }
        let mut order = 0;
        let mut call = |own, former| {
            order += 1;
            let (own, former) = (start(own), starts(&[former]));
            let claim = claim_with(Some(&own), &former, None, order);
            apply_heartbeat(&mut lineage, &mut chain_state, &claim, Some(chain_value(1)), NOW).verdict
        };
        // The copy succeeds the chosen start until the history has no room for it, and then links it to its own.
        call(100, 5);
        for own in (101..).take(KNOWN_STARTS_MAX) {
            assert_eq!(call(own, own - 1), HeartbeatVerdict::Successor);
        }
        call(current, 6);
        assert_ne!(call(current, predecessor), HeartbeatVerdict::Refused, "{current}, restored: {is_restored}");
        assert!(lineage.unwrap().frozen_at.is_some());
    }
}

#[test]
fn shared_start_id_cannot_select_an_instance() {
    let lineage = Lineage { frozen_at: Some(NOW), instances: vec![instance_at(5), instance_at(5)], ..empty_lineage() };
    assert_eq!(build_keep_decision(Some(&lineage), &start(5), NOW), Err(KeepError::AmbiguousStart));
    let mut instances = lineage.instances;
    instances[1].address = address(2);
    // After a restart, the second one has its own start.
    let (own, former) = (start(6), starts(&[5]));
    attribute_heartbeat_to_instance(
        &mut instances,
        &InstanceClaim { from: address(5), ..claim_with(Some(&own), &former, None, 1) },
        NOW,
    );
    assert_eq!(instances.iter().filter(|instance| instance.start_id == Some(start(5))).count(), 1);
    for number in 10..20 {
        let own = start(number);
        attribute_heartbeat_to_instance(&mut instances, &claim_with(Some(&own), &[], None, 1), NOW);
    }
    assert_eq!(instances.len(), INSTANCES_MAX);
}

/// Applies calls of a start, its predecessor and an address to a node that is frozen with instances 5 and 6.
fn frozen_after_calls(calls: &[(u8, u8, u8)]) -> Lineage {
    let mut instances = vec![instance_at(5), instance_at(6)];
    for &(own, former, from) in calls {
        let (own, former) = (start(own), starts(&[former]));
        let claim = InstanceClaim { from: address(from), ..claim_with(Some(&own), &former, None, 1) };
        attribute_heartbeat_to_instance(&mut instances, &claim, NOW);
    }
    Lineage { frozen_at: Some(NOW), instances, ..empty_lineage() }
}

#[test]
fn copy_cannot_hide_another_address() {
    let lineage = frozen_after_calls(&[(7, 5, 6), (8, 0, 6), (9, 0, 9), (10, 0, 6), (11, 9, 6)]);
    for original in [5, 9] {
        assert!(lineage.instances.iter().any(|instance| instance.address == address(original)), "{lineage:?}");
    }
    let returned = frozen_after_calls(&[(7, 5, 6), (5, 4, 5)]);
    assert_eq!(returned.instances[0].start_id, Some(start(5)));
}

#[test]
fn copy_that_conflicts_with_itself_lists_the_earlier_address() {
    let (mut site, mut original, mut next) = (ControllerModel::new(), AgentModel::new(1), 1);
    exchange_heartbeat(&mut site, &mut original);
    for is_frozen in [false, true] {
        let mut copy = AgentModel { from: address(2), ..original.clone() };
        copy.restart(&mut next);
        assert_eq!(exchange_heartbeat(&mut site, &mut copy).frozen, is_frozen);
    }
    let addresses: Vec<_> = site.lineage.unwrap().instances.iter().map(|instance| instance.address).collect();
    assert_eq!(addresses, [2, 2, 1].map(address));
}

#[test]
fn moved_instance_is_chosen_only_by_its_current_start() {
    let choose = |call, number| {
        build_keep_decision(Some(&frozen_after_calls(&[call])), &start(number), NOW).map(|row| row.instance.address)
    };
    assert_eq!(choose((5, 4, 9), 5), Ok(address(9)));
    assert_eq!(choose((7, 5, 9), 7), Ok(address(9)));
    assert_eq!(choose((7, 5, 9), 5), Err(KeepError::UnknownStart));
}

#[test]
fn former_address_of_the_chosen_instance_is_not_blamed() {
    let mut lineage = Some(frozen_after_calls(&[(5, 4, 9)]));
    let decision = build_keep_decision(lineage.as_ref(), &start(5), NOW).unwrap();
    apply_clone_decision(&mut lineage, &mut ChainState::default(), &decision);
    assert_eq!(lineage.unwrap().last_refused.unwrap().address, address(6));
}

/// A crash between any two writes of freezing and deciding: the journal wins, and what only a record has is written.
#[test]
fn journal_and_record_agree_after_any_crash() {
    let frozen = FrozenRow { at: NOW, instances: vec![instance_at(5), instance_at(6)] };
    let (calm, _) = known_lineage();
    let frozen_lineage = Lineage { frozen_at: Some(NOW), instances: frozen.instances.clone(), ..calm.clone() };
    let decision_row = build_keep_decision(Some(&frozen_lineage), &start(6), NOW).unwrap();
    let mut decided = Some(frozen_lineage.clone());
    apply_clone_decision(&mut decided, &mut ChainState::default(), &decision_row);
    let after = decided.clone().unwrap();
    assert_eq!((after.heard[0].start_id.clone(), after.refused[0].clone()), (Some(start(6)), start(5)));
    // record | frozen in the journal | decided in the journal | frozen then, to be written
    for (at, (record, row, decision, is_frozen, to_write)) in [
        (Some(calm.clone()), None, None, false, false),
        (None, None, None, false, false),
        (Some(frozen_lineage.clone()), Some(&frozen), None, true, false),
        (Some(calm.clone()), Some(&frozen), None, true, false),
        (None, Some(&frozen), None, true, false),
        (Some(frozen_lineage.clone()), None, None, true, true),
        (Some(frozen_lineage), None, Some(&decision_row), false, false),
        (Some(calm), None, Some(&decision_row), false, false),
        (None, None, Some(&decision_row), false, false),
        (decided.clone(), None, Some(&decision_row), false, false),
        (Some(Lineage { chosen_start: None, ..after }), None, Some(&decision_row), false, false),
        (decided.clone(), Some(&frozen), Some(&decision_row), true, false),
        (decided.map(|lineage| Lineage { frozen_at: Some(NOW), ..lineage }), None, Some(&decision_row), true, true),
    ]
    .into_iter()
    .enumerate()
    {
        let mut lineage = record;
        assert_eq!(reconcile_with_journal(&mut lineage, row, decision), to_write, "case {at}");
        assert_eq!(lineage.as_ref().is_some_and(|lineage| lineage.frozen_at.is_some()), is_frozen, "case {at}");
        if decision.is_some() && !is_frozen {
            let lineage = lineage.unwrap();
            assert_eq!(lineage.heard[0].start_id, Some(start(6)), "case {at}");
            assert_eq!(lineage.chosen_start, Some(start(6)), "case {at}");
            assert!(lineage.refused.contains(&start(5)), "case {at}");
        }
    }
}
