//! Names for the numbers by which an executor reports its listeners and watched descriptors.

/// Defines an enum whose variants convert to and from the tokens of [`Io::listen`](super::Io::listen) and
/// [`Io::watch`](super::Io::watch), so that no two descriptors of an executor get the same number.
///
/// The conversion from a number panics if it is not a variant's. An executor reports only the tokens that it was given.
macro_rules! tokens {
    ($(#[$doc:meta])* $visibility:vis enum $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl From<$name> for u32 {
            fn from(token: $name) -> u32 {
                token as u32
            }
        }

        impl From<u32> for $name {
            fn from(token: u32) -> $name {
                [$($name::$variant),+][token as usize]
            }
        }
    };
}

pub(crate) use tokens;
