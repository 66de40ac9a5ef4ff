//! Random numbers from the operating system.

/// Returns 64 random bits from the operating system. Panics on failure, because ids and seeds require them.
pub(crate) fn random_u64() -> u64 {
    getrandom::u64().unwrap_or_else(|error| panic!("cannot get random numbers from the operating system: {error}"))
}

/// Returns 40 random hex digits, the format of run ids and node ids.
pub(crate) fn random_hex() -> String {
    random_hex_digits(40)
}

/// Returns `count` random hex digits from the operating system, suitable for a password.
pub(crate) fn random_hex_digits(count: usize) -> String {
    let digits: String = (0..count.div_ceil(16)).map(|_| format!("{:016x}", random_u64())).collect();
    digits[..count].to_owned()
}
