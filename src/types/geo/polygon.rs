//! The area of GEOSEARCH BYPOLYGON, as Valkey defines it.
//!
//! Edges are straight lines on a map of longitude and latitude, so a polygon cannot cross the 180th meridian. Distances
//! are measured from the mean of the vertices on the sphere.

use super::area::Cells;
use super::{Bounds, MAX_LATITUDE, MAX_LONGITUDE, MIN_LATITUDE, MIN_LONGITUDE, Point, Radians};

pub(crate) struct Polygon {
    vertices: Vec<Point>,
    centre: Point,
}

impl Polygon {
    pub(crate) const MIN_VERTICES: usize = 3;

    pub(crate) fn new(vertices: Vec<Point>) -> Polygon {
        let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
        for vertex in &vertices {
            let (longitude, latitude) = (vertex.longitude.to_radians_as_c(), vertex.latitude.to_radians_as_c());
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }
        let longitude = f64::atan2(y, x).to_degrees_as_c().clamp(MIN_LONGITUDE, MAX_LONGITUDE);
        // The mean of vertices around a pole lies outside the map.
        let latitude = f64::atan2(z, f64::sqrt(x * x + y * y)).to_degrees_as_c().clamp(MIN_LATITUDE, MAX_LATITUDE);
        Polygon { vertices, centre: Point { longitude, latitude } }
    }

    /// Returns the distance from the centre in metres if `place` is inside: a line from it to the east crosses an odd
    /// number of edges.
    pub(crate) fn distance_within(&self, place: Point) -> Option<f64> {
        let is_crossed = |(from, to): &(&Point, &Point)| {
            let (width, height) = (to.longitude - from.longitude, to.latitude - from.latitude);
            (from.latitude > place.latitude) != (to.latitude > place.latitude)
                && place.longitude < width * (place.latitude - from.latitude) / height + from.longitude
        };
        let previous = self.vertices.last().into_iter().chain(&self.vertices);
        let crossings = self.vertices.iter().zip(previous).filter(is_crossed).count();
        (crossings % 2 == 1).then(|| self.centre.distance_m(place))
    }

    /// Returns the score ranges to search.
    pub(crate) fn cells(&self) -> Cells {
        let span = |coordinate: fn(&Point) -> f64| {
            let widen = |(low, high): (f64, f64), value: f64| (low.min(value), high.max(value));
            self.vertices.iter().map(coordinate).fold((f64::INFINITY, f64::NEG_INFINITY), widen)
        };
        let bounds = Bounds { longitude: span(|point| point.longitude), latitude: span(|point| point.latitude) };
        let ((west, east), (south, north)) = (bounds.longitude, bounds.latitude);
        let corners = [(west, north), (east, north), (west, south), (east, south)];
        let distances = corners.map(|(longitude, latitude)| self.centre.distance_m(Point { longitude, latitude }));
        Cells::covering(self.centre, distances.into_iter().fold(0.0, f64::max), &bounds)
    }
}
