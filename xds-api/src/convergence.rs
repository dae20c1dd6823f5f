//! Whether a client acts on a change of the mesh, by what is known of its stream.

use crate::maille::v1::Proxy;

impl Proxy {
    /// Whether it has taken everything that the change at this mesh index means to it. What it refused of older changes says nothing of this one.
    pub fn has_taken(&self, index: u64) -> bool {
        let nack_is_older = self.refused_through < index;
        self.clean_through >= index || (self.answered_through >= index && nack_is_older)
    }

    /// Whether it refuses something of it, so that waiting longer is of no use.
    pub fn refuses(&self, index: u64) -> bool {
        self.answered_through >= index && !self.has_taken(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nack_does_not_affect_later_indices() {
        // It was clean at 4, refused something of 5 or 6, and has answered all until 9.
        let proxy = Proxy {
            clean_through: 4,
            refused_through: 6,
            answered_through: 9,
            ..Default::default()
        };
        let states =
            [4, 5, 6, 7, 9, 10].map(|index| (proxy.has_taken(index), proxy.refuses(index)));
        let (acked, nacked, waiting) = ((true, false), (false, true), (false, false));
        assert_eq!(states, [acked, nacked, nacked, acked, acked, waiting]);
    }
}
