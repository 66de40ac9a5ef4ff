//! Stands in for `src/base`.

mod containers;
pub(crate) mod sync;

pub(crate) mod transit {
    /// The protocols do not depend on how their memory is counted.
    #[derive(Default)]
    pub(crate) struct Transit {}

    impl Transit {
        pub(crate) fn of(_: usize) -> Transit {
            Transit {}
        }

        pub(crate) fn cover<const N: usize>(&mut self, _: [usize; N]) {}
    }
}
