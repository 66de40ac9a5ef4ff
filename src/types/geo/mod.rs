//! Geospatial maths for the GEO commands: geohashes as sorted-set scores, distances, and search areas.
//!
//! A point's *hash* is its longitude and latitude as 26-bit fractions of their ranges, with the bits interleaved,
//! longitude first. Points whose hashes share a prefix are in the same cell, so a cell is a range of scores.
//!
//! Invariants
//! - Hashes, positions, distances and the order in which a search visits cells match Redis 7.0 bit for bit, given the
//!   same `sin`, `cos` and `asin`. The order of floating-point operations is therefore part of the behaviour.
//!
//! Knows nothing about keys, commands or how sorted sets are stored.

mod area;
mod polygon;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub(crate) use area::{Cells, GeoShape, Unit};
pub(crate) use polygon::Polygon;

pub(crate) const MIN_LONGITUDE: f64 = -180.0;
pub(crate) const MAX_LONGITUDE: f64 = 180.0;
/// The latitude limits of Web Mercator (EPSG:3857), at which the map is square.
pub(crate) const MIN_LATITUDE: f64 = -85.05112878;
pub(crate) const MAX_LATITUDE: f64 = 85.05112878;
/// Bits per coordinate in a score.
const MAX_BITS_PER_COORDINATE: u32 = 26;
const EARTH_RADIUS_M: f64 = 6_372_797.560856;
/// Length of a geohash string as GEOHASH prints it.
pub(crate) const GEOHASH_TEXT_LEN: usize = 11;
const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
const BITS_PER_DIGIT: usize = 5;

/// A longitude and a latitude in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

/// A rectangular area of the map: all points whose geohashes start with the same prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    bits: u64,
    /// Bits per coordinate.
    steps: u32,
}

/// The bounds of a cell in degrees.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    longitude: (f64, f64),
    latitude: (f64, f64),
}

impl Point {
    /// Creates a point, or returns `None` if the coordinates are outside the indexable range.
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        let valid =
            (MIN_LONGITUDE..=MAX_LONGITUDE).contains(&longitude) && (MIN_LATITUDE..=MAX_LATITUDE).contains(&latitude);
        valid.then_some(Self { longitude, latitude })
    }

    /// Returns the point's score in a sorted set.
    pub(crate) fn score(self) -> f64 {
        Cell::of(self, MAX_BITS_PER_COORDINATE, (MIN_LATITUDE, MAX_LATITUDE)).bits as f64
    }

    /// Returns the centre of the cell that `score` identifies, as GEOPOS prints it.
    pub(crate) fn of_score(score: f64) -> Self {
        let borders = Cell { bits: score_to_geohash(score), steps: MAX_BITS_PER_COORDINATE }.borders();
        let middle = |(low, high): (f64, f64)| (low + high) / 2.0;
        Self {
            longitude: middle(borders.longitude).clamp(MIN_LONGITUDE, MAX_LONGITUDE),
            latitude: middle(borders.latitude).clamp(MIN_LATITUDE, MAX_LATITUDE),
        }
    }

    /// Returns the great-circle distance in metres, by the haversine formula.
    pub(crate) fn distance_m(self, to: Self) -> f64 {
        let v = ((to.longitude.to_radians_as_c() - self.longitude.to_radians_as_c()) / 2.0).sin();
        if v == 0.0 {
            return self.latitude_distance_m(to);
        }
        let (latitude, to_latitude) = (self.latitude.to_radians_as_c(), to.latitude.to_radians_as_c());
        let u = ((to_latitude - latitude) / 2.0).sin();
        let a = u * u + latitude.cos() * to_latitude.cos() * v * v;
        2.0 * EARTH_RADIUS_M * a.sqrt().asin()
    }

    /// Returns the north-south distance in metres.
    fn latitude_distance_m(self, to: Self) -> f64 {
        EARTH_RADIUS_M * (to.latitude.to_radians_as_c() - self.latitude.to_radians_as_c()).abs()
    }

    /// Returns the standard geohash string, as GEOHASH prints it. A standard geohash covers latitudes from pole to
    /// pole, so its bits differ from those of the score. The last character is always `0`, because 11 characters need
    /// 55 bits and only 52 are available.
    pub(crate) fn text(self) -> [u8; GEOHASH_TEXT_LEN] {
        let hash = Cell::of(self, MAX_BITS_PER_COORDINATE, (-90.0, 90.0)).bits;
        let mut text = [DIGITS[0]; GEOHASH_TEXT_LEN];
        for (at, digit) in text[..GEOHASH_TEXT_LEN - 1].iter_mut().enumerate() {
            let below = 2 * MAX_BITS_PER_COORDINATE as usize - (at + 1) * BITS_PER_DIGIT;
            *digit = DIGITS[(hash >> below & 0x1f) as usize];
        }
        text
    }
}

/// Converts a sorted-set score to a geohash. ZADD can set a score that is negative or too large, and such a score is
/// converted like a C cast on x86.
fn score_to_geohash(score: f64) -> u64 {
    const TOP_BIT: u64 = 1 << 63;
    let signed = |value: f64| if value >= i64::MAX as f64 { i64::MIN } else { value as i64 } as u64;
    if score < TOP_BIT as f64 { signed(score) } else { signed(score - TOP_BIT as f64) ^ TOP_BIT }
}

/// Converts between degrees and radians with one constant factor, as Redis does. `f64::to_radians` does not guarantee
/// its rounding.
trait Radians {
    const PER_DEGREE: f64 = std::f64::consts::PI / 180.0;
    fn to_radians_as_c(self) -> f64;
    fn to_degrees_as_c(self) -> f64;
}

impl Radians for f64 {
    #[inline]
    fn to_radians_as_c(self) -> f64 {
        self * Self::PER_DEGREE
    }

    #[inline]
    fn to_degrees_as_c(self) -> f64 {
        self / Self::PER_DEGREE
    }
}

impl Cell {
    fn of(point: Point, steps: u32, latitudes: (f64, f64)) -> Self {
        let cells = (1u64 << steps) as f64;
        // As in Redis, a coordinate exactly at its upper limit gives the cell index 2^`steps`, which needs one bit more
        // than `steps`.
        let fraction = |value: f64, low: f64, high: f64| ((value - low) / (high - low) * cells) as u32;
        let latitude = fraction(point.latitude, latitudes.0, latitudes.1);
        let longitude = fraction(point.longitude, MIN_LONGITUDE, MAX_LONGITUDE);
        Self { bits: spread_to_even_bits(latitude) | spread_to_even_bits(longitude) << 1, steps }
    }

    fn borders(self) -> Bounds {
        let cells = (1u64 << self.steps) as f64;
        let between = |index: u32, low: f64, high: f64| {
            let border = |index: f64| low + index / cells * (high - low);
            (border(f64::from(index)), border(f64::from(index.wrapping_add(1))))
        };
        Bounds {
            longitude: between(gather_even_bits(self.bits >> 1), MIN_LONGITUDE, MAX_LONGITUDE),
            latitude: between(gather_even_bits(self.bits), MIN_LATITUDE, MAX_LATITUDE),
        }
    }

    /// Returns the cell at the given offset to the east and north, wrapping around. As in Redis, crossing one pole
    /// wraps to the other.
    fn neighbour(self, east: i32, north: i32) -> Self {
        let within = u32::MAX >> (u32::BITS - self.steps);
        let moved = |bits: u64, by: i32| match by {
            // This coordinate does not move, so do not mask it. A coordinate at its upper limit has one extra bit,
            // which must be kept.
            0 => spread_to_even_bits(gather_even_bits(bits)),
            by => spread_to_even_bits(gather_even_bits(bits).wrapping_add_signed(by) & within),
        };
        Self { bits: moved(self.bits >> 1, east) << 1 | moved(self.bits, north), ..self }
    }

    /// Returns the range of scores in this cell.
    fn scores(self) -> Range<f64> {
        let below = 2 * (MAX_BITS_PER_COORDINATE - self.steps);
        (self.bits << below) as f64..((self.bits + 1) << below) as f64
    }
}

/// Moves bit `i` of the input to bit `2 * i` of the result.
fn spread_to_even_bits(bits: u32) -> u64 {
    let mut wide = u64::from(bits);
    for (shift, mask) in [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ] {
        wide = (wide | wide << shift) & mask;
    }
    wide
}

/// Moves bit `2 * i` of the input to bit `i` of the result, which reverses `spread_to_even_bits`.
fn gather_even_bits(wide: u64) -> u32 {
    let mut bits = wide & 0x5555_5555_5555_5555;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ] {
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}
