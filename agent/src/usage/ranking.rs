//! Chooses what a bounded list of consumers shows.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use lucia_proto::base::bounded::Counted;
use lucia_proto::node::usage::Consumer;

const MEASURES: [fn(&Consumer) -> Option<u64>; 3] =
    [|one| one.cpu_millicores.map(u64::from), |one| one.memory_bytes, Consumer::io_per_second];

/// Takes the highest by CPU, by memory and by I/O in turns, so that the list has the top of each. The result is sorted
/// by CPU, and then by memory.
pub(crate) fn busiest<const MAX: usize>(all: Vec<Consumer>) -> Counted<Consumer, MAX> {
    let count = all.len().try_into().unwrap_or(u32::MAX);
    // Heaps, because each use of a sorting function adds kilobytes to the program.
    let mut heaps = MEASURES.map(|measure| {
        let values = all.iter().map(|one| measure(one).unwrap_or(0));
        values.zip((0..all.len()).map(Reverse)).collect::<BinaryHeap<_>>()
    });
    let mut left: Vec<_> = all.into_iter().map(Some).collect();
    let mut chosen = Vec::<Consumer>::new();
    // What uses nothing gets only the room that remains.
    for least in [1, 0] {
        for turn in 0..MEASURES.len() * MAX {
            let Some(heap) = heaps.get_mut(turn % MEASURES.len()).filter(|_| chosen.len() < MAX) else { break };
            if heap.peek().is_some_and(|(value, _)| *value >= least)
                && let Some(one) = heap.pop().and_then(|(_, Reverse(index))| left.get_mut(index)?.take())
            {
                let key = |one: &Consumer| (one.cpu_millicores, one.memory_bytes);
                chosen.insert(chosen.partition_point(|other| key(other) >= key(&one)), one);
            }
        }
    }
    Counted { count, first: chosen.into_iter().collect() }
}

#[cfg(test)]
mod tests {
    use lucia_proto::test_support::soak::{random_below, rounds};

    use super::*;

    #[test]
    fn list_is_full_and_has_the_top_of_each_measure() {
        for _ in 0..rounds(200, 20_000) {
            let value = || (random_below(5) > 0).then(|| random_below(50) * random_below(2));
            let consumer = |pid| Consumer {
                name: "a".parse().unwrap(),
                pid: Some(pid),
                cpu_millicores: value().map(|value| value.try_into().unwrap()),
                memory_bytes: value(),
                read_per_second: value(),
                written_per_second: value(),
            };
            let all: Vec<_> = (0..random_below(40).try_into().unwrap()).map(consumer).collect();
            let list = busiest::<9>(all.clone());
            assert_eq!((list.count as usize, list.first.len()), (all.len(), all.len().min(9)));
            assert!(list.first.is_sorted_by_key(|one| Reverse(one.cpu_millicores)));
            for measure in MEASURES {
                let top = |list: &[Consumer]| {
                    let mut values: Vec<_> = list.iter().map(|one| Reverse(measure(one).unwrap_or(0))).collect();
                    values.sort();
                    values.truncate(3);
                    values
                };
                assert_eq!(top(&list.first), top(&all));
            }
        }
    }
}
