//! GEOSEARCH areas: a circle or a box, the cells that cover it, and the test of whether a point is inside.
//!
//! A search uses cells about as large as the shape: the centre's cell and its eight neighbours, minus any that the
//! shape does not reach.

use std::ops::Range;

use super::{Bounds, Cell, EARTH_RADIUS_M, MAX_BITS_PER_COORDINATE, MAX_LATITUDE, MIN_LATITUDE, Point, Radians};

/// Half the earth's circumference in the Mercator projection, in metres. A search with this radius covers the whole
/// map.
const MERCATOR_MAX_M: f64 = 20_037_726.37;
/// Geohash cells get narrower towards the poles. Beyond each of these two latitudes, a search doubles the cell size by
/// using one bit fewer per coordinate.
const NARROW_LATITUDE: f64 = 66.0;
const NARROWER_LATITUDE: f64 = 80.0;
/// The minimum geohash precision, in bits per coordinate, at which neighbouring cells may be excluded from a search. At
/// a lower precision, different neighbours can be the same cell.
const MIN_STEPS_TO_EXCLUDE: u32 = 2;
/// A cell and its neighbours as (east, north) offsets, in Redis's search order, which determines the order of unsorted
/// replies.
const NEIGHBOURHOOD: [(i32, i32); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// A safety margin for the quick north-south distance check, larger than any rounding error. That check enlarges the
/// radius by this fraction, plus this many metres.
const LATITUDE_SLACK: f64 = 1e-3;

/// A unit of length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Metres,
    Kilometres,
    Feet,
    Miles,
}

impl Unit {
    /// Parses `m`, `km`, `ft` or `mi`, ignoring case.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        [(&b"m"[..], Self::Metres), (b"km", Self::Kilometres), (b"ft", Self::Feet), (b"mi", Self::Miles)]
            .into_iter()
            .find(|(name, _)| text.eq_ignore_ascii_case(name))
            .map(|(_, unit)| unit)
    }

    pub(crate) fn metres(self) -> f64 {
        match self {
            Self::Metres => 1.0,
            Self::Kilometres => 1000.0,
            Self::Feet => 0.3048,
            Self::Miles => 1609.34,
        }
    }
}

/// The search area around a centre point. Lengths are in the caller's unit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum GeoShape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

impl GeoShape {
    /// Returns the distance from the centre in metres if `place` is inside the shape or on its edge.
    pub(crate) fn distance_within(self, unit: Unit, centre: Point, place: Point) -> Option<f64> {
        let metres = unit.metres();
        match self {
            Self::Circle { radius } => {
                // Fast path: most points outside the circle are too far north or south, even allowing for rounding
                // errors.
                let far = radius * metres * (1.0 + LATITUDE_SLACK) + LATITUDE_SLACK;
                if place.latitude_distance_m(centre) > far {
                    return None;
                }
                Some(centre.distance_m(place)).filter(|distance| *distance <= radius * metres)
            }
            Self::Box { width, height } => {
                if place.latitude_distance_m(centre) > height * metres / 2.0 {
                    return None;
                }
                // The east-west distance is measured at the latitude of the point, not at the latitude of the centre.
                let across = place.distance_m(Point { longitude: centre.longitude, ..place });
                (across <= width * metres / 2.0).then(|| centre.distance_m(place))
            }
        }
    }

    /// Returns score ranges that contain all points in the shape, and possibly others.
    pub(crate) fn cells(self, unit: Unit, centre: Point) -> Cells {
        let metres = unit.metres();
        let (half_width, half_height, reach) = match self {
            Self::Circle { radius } => (metres * radius, metres * radius, radius * metres),
            Self::Box { width, height } => {
                let (x, y) = (width / 2.0, height / 2.0);
                (metres * x, metres * y, (x * x + y * y).sqrt() * metres)
            }
        };
        Cells::covering(centre, reach, &bounds(centre, half_width, half_height))
    }
}

/// Returns the shape's bounding box in degrees. Longitudes are taken at the edge nearest the pole, where the box is
/// widest.
fn bounds(centre: Point, half_width_m: f64, half_height_m: f64) -> Bounds {
    let Point { longitude, latitude } = centre;
    let height = (half_height_m / EARTH_RADIUS_M).to_degrees_as_c();
    let widest = if latitude < 0.0 { latitude - height } else { latitude + height };
    let width = (half_width_m / EARTH_RADIUS_M / widest.to_radians_as_c().cos()).to_degrees_as_c();
    Bounds { longitude: (longitude - width, longitude + width), latitude: (latitude - height, latitude + height) }
}

/// Returns the bits per coordinate at which cells are about as large as the shape.
fn precision_for_radius(reach_m: f64, latitude: f64) -> u32 {
    if reach_m == 0.0 {
        return MAX_BITS_PER_COORDINATE;
    }
    let (mut reach, mut steps) = (reach_m, 1i32);
    while reach < MERCATOR_MAX_M {
        reach *= 2.0;
        steps += 1;
    }
    // Use two bits fewer, and so larger cells, so that the neighbouring cells usually cover the shape.
    steps -= 2;
    if latitude.abs() > NARROW_LATITUDE {
        steps -= 1;
    }
    if latitude.abs() > NARROWER_LATITUDE {
        steps -= 1;
    }
    steps.clamp(1, MAX_BITS_PER_COORDINATE as i32) as u32
}

/// Returns whether `cell` and its neighbours together cover `bounds`. As in Redis, this checks the outer edges of the
/// northern, southern, eastern and western neighbours.
fn neighbours_cover_bounds(cell: Cell, bounds: &Bounds) -> bool {
    let borders = |east, north| cell.neighbour(east, north).borders();
    borders(0, 1).latitude.1 >= bounds.latitude.1
        && borders(0, -1).latitude.0 <= bounds.latitude.0
        && borders(1, 0).longitude.1 >= bounds.longitude.1
        && borders(-1, 0).longitude.0 <= bounds.longitude.0
}

/// An iterator over the score ranges to search. See [`GeoShape::cells`].
#[derive(Clone, Debug)]
pub(crate) struct Cells {
    cells: [Option<Cell>; NEIGHBOURHOOD.len()],
    at: usize,
    /// The index in `cells` of the last cell returned. The next cell is skipped if it is the same cell, unless this
    /// index is 0 (the centre cell).
    last: usize,
}

impl Cells {
    /// Returns the cells for a shape within `bounds` whose points are at most `reach_m` from `centre`.
    pub(super) fn covering(centre: Point, reach_m: f64, bounds: &Bounds) -> Self {
        let steps = precision_for_radius(reach_m, centre.latitude);
        let mut cell = Cell::of(centre, steps, (MIN_LATITUDE, MAX_LATITUDE));
        if steps > 1 && !neighbours_cover_bounds(cell, bounds) {
            cell = Cell::of(centre, steps - 1, (MIN_LATITUDE, MAX_LATITUDE));
        }
        Self::around(cell, bounds)
    }

    fn around(cell: Cell, bounds: &Bounds) -> Self {
        let borders = cell.borders();
        let needed = |east: i32, north: i32| {
            cell.steps < MIN_STEPS_TO_EXCLUDE
                || !(north < 0 && borders.latitude.0 < bounds.latitude.0
                    || north > 0 && borders.latitude.1 > bounds.latitude.1
                    || east < 0 && borders.longitude.0 < bounds.longitude.0
                    || east > 0 && borders.longitude.1 > bounds.longitude.1)
        };
        let cells = NEIGHBOURHOOD.map(|(east, north)| needed(east, north).then(|| cell.neighbour(east, north)));
        Self { cells, at: 0, last: 0 }
    }
}

impl Iterator for Cells {
    type Item = Range<f64>;

    /// Returns the half-open score range of the next geohash cell. A cell equal to the previous one is skipped, unless
    /// the previous one is the centre cell. As in Redis, a huge search area can therefore find a point twice.
    fn next(&mut self) -> Option<Range<f64>> {
        while let Some(cell) = self.cells.get(self.at) {
            let at = self.at;
            self.at += 1;
            let Some(cell) = cell else { continue };
            if self.last > 0 && self.cells[self.last] == Some(*cell) {
                continue;
            }
            self.last = at;
            return Some(cell.scores());
        }
        None
    }
}
