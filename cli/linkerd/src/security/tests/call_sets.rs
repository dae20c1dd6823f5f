use proptest::prelude::*;
use proptest::sample::subsequence;

use crate::security::call_set::{Attribute, CallSet};

/// Patterns, each with a bit for every one of the four values that it matches.
type Patterns = [(&'static str, u8); 4];
const ATTRIBUTES: [(Attribute, Patterns, [&str; 4]); 3] = [
    (
        Attribute::Network,
        [
            ("10.0.0.0/8", 3),
            ("10.1.0.0/16", 2),
            ("::/0", 4),
            ("0.0.0.0/0", 11),
        ],
        ["10.0.0.1/32", "10.1.0.1/32", "::1/128", "192.0.2.1/32"],
    ),
    (
        Attribute::Host,
        [("*.a", 7), ("*.b.a", 4), ("b.a", 2), ("a", 8)],
        ["x.a", "b.a", "x.b.a", "a"],
    ),
    (
        Attribute::Path,
        [("/*", 15), ("/a", 1), ("/a/*", 6), ("/a/b", 2)],
        ["/a", "/a/b", "/a/c", "/ab"],
    ),
];

/// Generates a set, and for each attribute the bits of its values.
fn sets() -> impl Strategy<Value = (CallSet, Vec<u8>)> {
    let lists = ATTRIBUTES.map(|it| [2, 1].map(|most| subsequence(it.1.to_vec(), 0..=most)));
    lists.prop_map(|lists| {
        let (mut set, mut masks) = (CallSet::default(), Vec::new());
        for ((attribute, ..), lists) in ATTRIBUTES.into_iter().zip(lists) {
            let [with, without] = lists
                .each_ref()
                .map(|it| Vec::from_iter(it.iter().map(|it| it.0)));
            set = set
                .with(attribute.clone(), &with)
                .without(attribute, &without);
            let [with, without] = lists.map(|it| it.iter().map(|it| it.1).reduce(|a, b| a | b));
            masks.push(with.unwrap_or(15) & !without.unwrap_or(0));
        }
        (set, masks)
    })
}

proptest! {
    #[test]
    fn difference_has_exactly_the_remaining_calls(a in sets(), b in sets(), c in sets()) {
        let difference = a.0.minus(&[b.0, c.0]).unwrap();
        for index in 0..64_usize {
            let values = [index & 3, (index >> 2) & 3, index >> 4];
            let has = |masks: &[u8]| masks.iter().zip(values).all(|(it, bit)| it & (1 << bit) != 0);
            let pairs = ATTRIBUTES.into_iter().zip(values);
            let call = pairs.fold(CallSet::default(), |set, (it, at)| set.with(it.0, &[it.2[at]]));
            prop_assert_eq!(call.is_within(&difference), has(&a.1) && !has(&b.1) && !has(&c.1));
        }
    }
}
