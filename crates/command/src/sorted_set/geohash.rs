//! Positions on the earth as numbers: what sorted sets of the geo commands have as scores, and how a search finds them.
//!
//! Longitude and latitude are halved 26 times each, and the choices interleaved: so a square of the map is a range of
//! scores, and a search looks through a square about as large as itself and those around it. Squares and their order are
//! Redis's, since replies without an order asked for follow them. Sines come from `libm`, not from the system: copies of a
//! shard on different machines must find the same.

use std::f64::consts::PI;
use std::ops::Range;

use smallvec::SmallVec;

/// Degrees that a position may be away from longitude and latitude 0 (EPSG:3857: a square map ends there).
pub const LONGITUDE: f64 = 180.0;
/// See [`LONGITUDE`].
pub const LATITUDE: f64 = 85.05112878;
/// How often a score halves each axis.
const STEPS: u32 = 26;

/// The earth's radius in metres, as Redis has it.
const RADIUS: f64 = 6_372_797.560856;
/// Half of the map's width in metres.
const HALF_MAP: f64 = 20_037_726.37;
const DEGREE: f64 = PI / 180.0;

/// A position in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Position {
    /// East of Greenwich.
    pub longitude: f64,
    /// North of the equator.
    pub latitude: f64,
}

impl Position {
    /// The score of a position.
    pub fn score(self) -> f64 {
        Square::around(self, STEPS, LATITUDE).code() as f64
    }

    /// The middle of the small square that a score stands for.
    pub fn of(score: f64) -> Self {
        // Scores of no position are possible; below 0 they wrap around, as in C.
        let code = if score < 0.0 { score as i64 as u64 } else { score as u64 };
        let square = Square { column: gather(code >> 1), row: gather(code), steps: STEPS };
        let (across, up) = (square.across(), square.up());
        Self {
            longitude: ((across.start + across.end) / 2.0).clamp(-LONGITUDE, LONGITUDE),
            latitude: ((up.start + up.end) / 2.0).clamp(-LATITUDE, LATITUDE),
        }
    }

    /// Metres to another position on a great circle (the haversine formula).
    pub fn distance(self, other: Self) -> f64 {
        let (from, to) = (self.latitude * DEGREE, other.latitude * DEGREE);
        let up = libm::sin((to - from) / 2.0);
        let across = libm::sin((other.longitude * DEGREE - self.longitude * DEGREE) / 2.0);
        let chord = up * up + libm::cos(from) * libm::cos(to) * across * across;
        2.0 * RADIUS * libm::asin(chord.sqrt())
    }

    /// The standard geohash: 11 characters for a map that reaches the poles.
    pub fn geohash(self) -> [u8; 11] {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let code = Square::around(self, STEPS, 90.0).code();
        // 52 bits are ten characters and a bit; Redis makes the last one a 0.
        let character =
            |at: usize| if at < 10 { ALPHABET[(code >> (47 - 5 * at)) as usize & 31] } else { b'0' };
        std::array::from_fn(character)
    }
}

/// A square of the map when each axis has been halved some times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Square {
    column: u32,
    row: u32,
    steps: u32,
}

impl Square {
    /// The one that a position is in, on a map up to a latitude.
    fn around(position: Position, steps: u32, latitude: f64) -> Self {
        let side = (1_u64 << steps) as f64;
        let place = |degrees: f64, most: f64| ((degrees + most) / (most + most) * side) as u32;
        Self { column: place(position.longitude, LONGITUDE), row: place(position.latitude, latitude), steps }
    }

    /// Its number: the scores in it begin so.
    fn code(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }

    /// The scores in it.
    fn scores(self) -> Range<f64> {
        let (code, below) = (self.code(), 2 * (STEPS - self.steps));
        (code << below) as f64..((code + 1) << below) as f64
    }

    /// A neighbour; the map's ends meet.
    fn beside(self, (across, up): (i32, i32)) -> Self {
        let mask = (1 << self.steps) - 1;
        let moved = |place: u32, by: i32| if by == 0 { place } else { place.wrapping_add_signed(by) & mask };
        Self { column: moved(self.column, across), row: moved(self.row, up), steps: self.steps }
    }

    /// Its longitudes.
    fn across(self) -> Range<f64> {
        self.degrees(self.column, LONGITUDE)
    }

    /// Its latitudes.
    fn up(self) -> Range<f64> {
        self.degrees(self.row, LATITUDE)
    }

    fn degrees(self, place: u32, most: f64) -> Range<f64> {
        let side = (1_u64 << self.steps) as f64;
        let edge = |place: u32| -most + f64::from(place) / side * (most + most);
        edge(place)..edge(place.wrapping_add(1))
    }
}

/// The bits of a number with a 0 above each.
fn spread(number: u32) -> u64 {
    let halves = [16, 8, 4, 2, 1].into_iter().zip(MASKS);
    halves.fold(number.into(), |bits, (shift, mask)| (bits | bits << shift) & mask)
}

/// Every second bit of a number, the lowest first.
fn gather(code: u64) -> u32 {
    let halves = [0, 1, 2, 4, 8, 16].into_iter().zip(MASKS.into_iter().rev().chain([u32::MAX.into()]));
    halves.fold(code, |bits, (shift, mask)| (bits | bits >> shift) & mask) as u32
}

/// Runs of 16, 8, 4, 2 and 1 bits.
const MASKS: [u64; 5] = [
    0x0000_ffff_0000_ffff,
    0x00ff_00ff_00ff_00ff,
    0x0f0f_0f0f_0f0f_0f0f,
    0x3333_3333_3333_3333,
    0x5555_5555_5555_5555,
];

/// What is searched around a position; in metres.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// All within this distance.
    Circle(f64),
    /// All within a rectangle of this width and height.
    Rectangle(f64, f64),
}

/// A shape on the earth.
#[derive(Clone, Copy, Debug)]
pub struct Area {
    /// Its middle.
    pub center: Position,
    /// What is around it.
    pub shape: Shape,
}

impl Area {
    /// How far a position is from the middle, if it is in here.
    pub fn distance(&self, position: Position) -> Option<f64> {
        let distance = self.center.distance(position);
        let is_inside = match self.shape {
            Shape::Circle(radius) => distance <= radius,
            Shape::Rectangle(width, height) => {
                let beside = Position { longitude: self.center.longitude, ..position };
                let level = Position { latitude: self.center.latitude, ..position };
                position.distance(beside) <= width / 2.0 && position.distance(level) <= height / 2.0
            }
        };
        is_inside.then_some(distance)
    }

    /// Ranges of scores that hold all positions in here, and others.
    pub fn scores(&self) -> SmallVec<Range<f64>, 9> {
        /// The middle, north, south, east, west, and between them.
        const AROUND: [(i32, i32); 9] =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let (longitudes, latitudes) = self.bounds();
        let square = self.square(&longitudes, &latitudes);
        let (across, up) = (square.across(), square.up());
        // A neighbour is not needed where the middle one reaches beyond the shape.
        let is_needed = |&(x, y): &(i32, i32)| {
            square.steps < 2
                || !(y < 0 && up.start < latitudes.start
                    || y > 0 && up.end > latitudes.end
                    || x < 0 && across.start < longitudes.start
                    || x > 0 && across.end > longitudes.end)
        };
        let mut squares: SmallVec<Square, 9> =
            AROUND.iter().filter(|around| is_needed(around)).map(|around| square.beside(*around)).collect();
        // With few squares on the map some neighbours are the same.
        squares.dedup();
        squares.into_iter().map(Square::scores).collect()
    }

    /// The middle square: small, but so large that its neighbours cover the shape.
    fn square(&self, longitudes: &Range<f64>, latitudes: &Range<f64>) -> Square {
        let steps = self.steps();
        let square = Square::around(self.center, steps, LATITUDE);
        let is_covered = square.beside((0, 1)).up().end >= latitudes.end
            && square.beside((0, -1)).up().start <= latitudes.start
            && square.beside((1, 0)).across().end >= longitudes.end
            && square.beside((-1, 0)).across().start <= longitudes.start;
        if is_covered || steps == 1 { square } else { Square::around(self.center, steps - 1, LATITUDE) }
    }

    /// How often to halve the map for squares of about the shape's size.
    fn steps(&self) -> u32 {
        let reach = match self.shape {
            Shape::Circle(radius) => radius,
            Shape::Rectangle(width, height) => {
                (width / 2.0 * (width / 2.0) + height / 2.0 * (height / 2.0)).sqrt()
            }
        };
        if reach == 0.0 {
            return STEPS;
        }
        let doubled = std::iter::successors(Some(reach), |reach| Some(reach * 2.0));
        let halvings = doubled.take_while(|reach| *reach < HALF_MAP).count() as i32;
        // Towards the poles a degree of longitude is shorter.
        let polar = match self.center.latitude.abs() {
            latitude if latitude > 80.0 => 2,
            latitude if latitude > 66.0 => 1,
            _ => 0,
        };
        (halvings - 1 - polar).clamp(1, STEPS as i32) as u32
    }

    /// The longitudes and latitudes between which the shape lies.
    fn bounds(&self) -> (Range<f64>, Range<f64>) {
        let (across, up) = match self.shape {
            Shape::Circle(radius) => (radius, radius),
            Shape::Rectangle(width, height) => (width / 2.0, height / 2.0),
        };
        let Position { longitude, latitude } = self.center;
        let up = up / RADIUS / DEGREE;
        // The side towards the pole is the wider one in degrees.
        let widest = if latitude < 0.0 { latitude - up } else { latitude + up };
        let across = across / RADIUS / libm::cos(widest * DEGREE) / DEGREE;
        (longitude - across..longitude + across, latitude - up..latitude + up)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn positions_have_redis_scores_and_geohashes() {
        let palermo = Position { longitude: 13.361389, latitude: 38.115556 };
        assert_eq!(palermo.score(), 3_479_099_956_230_698.0);
        assert_eq!(Position::of(palermo.score()).geohash(), *b"sqc8b49rny0");
    }

    proptest! {
        #[test]
        fn a_search_looks_where_its_positions_are(
            longitude in -179.0..179.0_f64, latitude in -80.0..80.0_f64, east in -0.9..0.9_f64, north in -0.9..0.9_f64, size in 0..16
        ) {
            let center = Position { longitude, latitude };
            let reach = 2_000_000.0 / f64::from(1 << size);
            let area = Area { center, shape: Shape::Circle(reach) };
            let degrees = reach / RADIUS / DEGREE;
            // What is exactly on the map's end has a score beyond all squares, and is not found: so in Redis too.
            let position = Position {
                longitude: (longitude + east * degrees).clamp(-LONGITUDE, LONGITUDE - 1e-6),
                latitude: (latitude + north * degrees).clamp(-LATITUDE, LATITUDE - 1e-6),
            };
            if area.distance(position).is_some() {
                let score = position.score();
                prop_assert!(area.scores().iter().any(|range| range.contains(&score)));
            }
        }
    }
}
