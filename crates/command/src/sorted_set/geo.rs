//! Geo commands: sorted sets whose scores are positions (see `geohash`).

use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::sorted_set::SortedSet;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_f64;
use slotcast_wire::reply::{Proto, Reply};

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::sorted_set::geohash::{Area, LATITUDE, LONGITUDE, Position, Shape};
use crate::sorted_set::{AddOptions, add};
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

const RADIUS: &str = "O(N+log(M)) where N is the number of elements inside the bounding box of the circular area delimited by center and radius and M is the number of items inside the index.";
const SHAPE: &str = "O(N+log(M)) where N is the number of elements in the grid-aligned bounding box area around the shape provided as the filter and M is the number of items inside the shape";

/// The key behind an option.
const fn stored(option: &'static str, begin: usize) -> KeySpec {
    KeySpec { flags: "OW UPDATE", begin, find: Find::Behind(option) }
}

/// The rows of this file.
#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Command] = &[
    Command::write("geoadd", -5, geoadd).event(Class::SortedSet, "zadd").flags(Flags::DENYOOM).keys(&[one_key("RW UPDATE")])
        .docs("geo", "3.2.0", "O(log(N)) for each item added, where N is the number of elements in the sorted set.", "Add one or more geospatial items in the geospatial index represented using a sorted set."),
    Command::read("geopos", -2, geopos).keys(&[one_key("RO ACCESS")])
        .docs("geo", "3.2.0", "O(N) where N is the number of members requested.", "Returns longitude and latitude of members of a geospatial index."),
    Command::read("geohash", -2, geohash).keys(&[one_key("RO ACCESS")])
        .docs("geo", "3.2.0", "O(log(N)) for each member requested, where N is the number of elements in the sorted set.", "Returns members of a geospatial index as standard geohash strings."),
    Command::read("geodist", -4, geodist).keys(&[one_key("RO ACCESS")])
        .docs("geo", "3.2.0", "O(log(N))", "Returns the distance between two members of a geospatial index."),
    Command::read("geosearch", -7, geosearch).keys(&[one_key("RO ACCESS")])
        .docs("geo", "6.2.0", SHAPE, "Query a sorted set representing a geospatial index to fetch members inside an area of a box or a circle."),
    Command::write("geosearchstore", -8, geosearchstore).event(Class::SortedSet, "geosearchstore").flags(Flags::DENYOOM)
        .keys(&[one_key("OW UPDATE"), KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Range { last: 0, step: 1 } }])
        .docs("geo", "6.2.0", SHAPE, "Query a sorted set representing a geospatial index to fetch members inside an area of a box or a circle, and store the result in another key."),
    Command::write("georadius", -6, georadius).event(Class::SortedSet, "georadiusstore").flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS))
        .keys(&[one_key("RO ACCESS"), stored("STORE", 6), stored("STOREDIST", 6)])
        .docs("geo", "3.2.0", RADIUS, "Query a sorted set representing a geospatial index to fetch members matching a given maximum distance from a point.")
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` argument"),
    Command::read("georadius_ro", -6, georadius_ro).keys(&[one_key("RO ACCESS")])
        .docs("geo", "3.2.10", RADIUS, "A read-only variant for GEORADIUS.")
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` argument"),
    Command::write("georadiusbymember", -5, georadiusbymember).event(Class::SortedSet, "georadiusstore").flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS))
        .keys(&[one_key("RO ACCESS"), stored("STORE", 5), stored("STOREDIST", 5)])
        .docs("geo", "3.2.0", RADIUS, "Query a sorted set representing a geospatial index to fetch members matching a given maximum distance from a member.")
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE` with the `BYRADIUS` and `FROMMEMBER` arguments"),
    Command::read("georadiusbymember_ro", -5, georadiusbymember_ro).keys(&[one_key("RO ACCESS")])
        .docs("geo", "3.2.10", RADIUS, "A read-only variant for GEORADIUSBYMEMBER.")
        .deprecated("6.2.0", "`GEOSEARCH` with the `BYRADIUS` and `FROMMEMBER` arguments"),
];

/// A longitude and a latitude.
fn position(args: Args<'_>) -> Result<Position, CommandError> {
    let degrees = |at| parse_f64(args.at(at)).ok_or(CommandError::NOT_FLOAT);
    let (longitude, latitude) = (degrees(0)?, degrees(1)?);
    if longitude.abs() > LONGITUDE || latitude.abs() > LATITUDE {
        let text = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CommandError(text.into()));
    }
    Ok(Position { longitude, latitude })
}

fn position_of(set: &SortedSet, member: &[u8]) -> Option<Position> {
    set.score(member).map(Position::of)
}

/// A unit's length in metres.
fn unit(arg: &[u8]) -> Result<f64, CommandError> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let unit = units.into_iter().find(|(name, _)| is_word(arg, name)).map(|(_, metres)| metres);
    unit.ok_or(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn geoadd(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut options = AddOptions::default();
    let mut begin = 2;
    while let Some(word) = args.get(begin) {
        match word {
            _ if is_word(word, "nx") => options.new = true,
            _ if is_word(word, "xx") => options.old = true,
            _ if is_word(word, "ch") => options.changed = true,
            _ => break,
        }
        begin += 1;
    }
    let places = args.from(begin);
    if places.is_empty() || !places.len().is_multiple_of(3) || options.new && options.old {
        return Err(CommandError::SYNTAX);
    }
    let places = (0..places.len()).step_by(3).map(|at| places.from(at));
    let entries: Vec<_> = places
        .map(|place| Ok((position(place)?.score(), place.at(2))))
        .collect::<Result<_, CommandError>>()?;
    add(keys, args.at(1), &options, &entries, reply)
}

/// Writes a coordinate with up to 17 decimals, as Redis does.
fn write_degrees(degrees: f64, reply: &mut Reply<'_>) {
    let text = format!("{degrees:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    match reply.proto() {
        Proto::Resp2 => reply.bulk(text.as_bytes()),
        Proto::Resp3 => reply.raw(format!(",{text}\r\n").as_bytes()),
    }
}

fn write_position(position: Position, reply: &mut Reply<'_>) {
    reply.array(2);
    write_degrees(position.longitude, reply);
    write_degrees(position.latitude, reply);
}

fn write_distance(distance: f64, reply: &mut Reply<'_>) {
    reply.bulk(format!("{distance:.4}").as_bytes());
}

fn geopos(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<SortedSet>(args.at(1))?;
    reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        match set.and_then(|set| position_of(set, member)) {
            Some(position) => write_position(position, reply),
            None => reply.null_array(),
        }
    }
    Ok(())
}

fn geohash(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<SortedSet>(args.at(1))?;
    reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        match set.and_then(|set| position_of(set, member)) {
            Some(position) => reply.bulk(&position.geohash()),
            None => reply.null(),
        }
    }
    Ok(())
}

fn geodist(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let unit = match args.len() {
        4 => 1.0,
        5 => unit(args.at(4))?,
        _ => return Err(CommandError::SYNTAX),
    };
    let set = keys.get::<SortedSet>(args.at(1))?;
    let position = |at| set.and_then(|set| position_of(set, args.at(at)));
    match position(2).zip(position(3)) {
        Some((one, other)) => write_distance(one.distance(other) / unit, reply),
        None => reply.null(),
    }
    Ok(())
}

/// A radius and its unit.
fn circle(args: Args<'_>) -> Result<(Shape, f64), CommandError> {
    let radius = parse_f64(args.at(0)).ok_or(CommandError::text("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(CommandError::text("ERR radius cannot be negative"));
    }
    let unit = unit(args.at(1))?;
    Ok((Shape::Circle(radius * unit), unit))
}

/// A width, a height and their unit.
fn rectangle(args: Args<'_>) -> Result<(Shape, f64), CommandError> {
    let number = |at, error| parse_f64(args.at(at)).ok_or(CommandError::text(error));
    let (width, height) = (number(0, "ERR need numeric width")?, number(1, "ERR need numeric height")?);
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::text("ERR height or width cannot be negative"));
    }
    let unit = unit(args.at(2))?;
    Ok((Shape::Rectangle(width * unit, height * unit), unit))
}

/// Which command of the family asks: what it may say, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asks {
    /// GEORADIUS and its kin: where is settled; they may name a key to store in.
    Radius,
    /// Their read-only forms.
    RadiusOnly,
    /// GEOSEARCH: options say all.
    Search,
    /// GEOSEARCHSTORE.
    SearchStore,
}

/// What is searched around.
#[derive(Clone, Copy, Debug)]
enum Center {
    /// A member's position; none, if there is no set either.
    Member(Option<Position>),
    Position(Position),
}

fn member(set: Option<&SortedSet>, member: &[u8]) -> Result<Center, CommandError> {
    let not_there = CommandError::text("ERR could not decode requested zset member");
    set.map(|set| position_of(set, member).ok_or(not_there)).transpose().map(Center::Member)
}

/// In which order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    Nearest,
    Farthest,
}

/// What a request of the GEOSEARCH family asks for.
struct Query<'a> {
    asks: Asks,
    center: Option<Center>,
    /// What is searched, in metres, and the unit of distances.
    shape: Option<(Shape, f64)>,
    with_distance: bool,
    with_score: bool,
    with_position: bool,
    order: Option<Order>,
    count: Option<usize>,
    /// ANY: whichever are found first.
    any: bool,
    /// Where results go.
    store: Option<&'a [u8]>,
    /// With distances as scores.
    store_distances: bool,
}

/// A member in the area.
struct Found<'k> {
    member: Element<'k>,
    score: f64,
    position: Position,
    /// In metres.
    distance: f64,
}

impl<'a> Query<'a> {
    fn new(asks: Asks) -> Self {
        Query {
            asks,
            center: None,
            shape: None,
            with_distance: false,
            with_score: false,
            with_position: false,
            order: None,
            count: None,
            any: false,
            store: None,
            store_distances: false,
        }
    }

    /// Reads all options, and checks that they fit each other.
    fn with_options(
        mut self,
        set: Option<&SortedSet>,
        name: &[u8],
        options: Args<'a>,
    ) -> Result<Self, CommandError> {
        let mut at = 0;
        while at < options.len() {
            at += self.option(set, options.from(at))?;
        }
        let name = String::from_utf8_lossy(name);
        let error = match () {
            () if self.store.is_some() && (self.with_distance || self.with_score || self.with_position) => {
                let what = match self.asks {
                    Asks::SearchStore => "GEOSEARCHSTORE",
                    _ => "STORE option in GEORADIUS",
                };
                format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
            }
            () if self.center.is_none() => {
                format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
            }
            () if self.shape.is_none() => {
                format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
            }
            () if self.any && self.count.is_none() => {
                "ERR the ANY argument requires COUNT argument".to_owned()
            }
            () => return Ok(self),
        };
        Err(CommandError(error.into()))
    }

    /// Reads the first option; how many arguments it takes.
    fn option(&mut self, set: Option<&SortedSet>, options: Args<'a>) -> Result<usize, CommandError> {
        let (is, left) = (|name| is_word(options.at(0), name), options.len() - 1);
        match self.asks {
            _ if is("withdist") => self.with_distance = true,
            _ if is("withhash") => self.with_score = true,
            _ if is("withcoord") => self.with_position = true,
            _ if is("any") => self.any = true,
            _ if is("asc") => self.order = Some(Order::Nearest),
            _ if is("desc") => self.order = Some(Order::Farthest),
            _ if is("count") && left >= 1 => {
                let count = usize::try_from(integer(options.at(1))?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(CommandError::text("ERR COUNT must be > 0"))?);
                return Ok(2);
            }
            Asks::Radius if (is("store") || is("storedist")) && left >= 1 => {
                (self.store, self.store_distances) = (Some(options.at(1)), is("storedist"));
                return Ok(2);
            }
            Asks::SearchStore if is("storedist") => self.store_distances = true,
            Asks::Search | Asks::SearchStore => return self.place(set, options),
            Asks::Radius | Asks::RadiusOnly => return Err(CommandError::SYNTAX),
        }
        Ok(1)
    }

    /// Reads an option that says where to search.
    fn place(&mut self, set: Option<&SortedSet>, options: Args<'a>) -> Result<usize, CommandError> {
        let (is, left) = (|name| is_word(options.at(0), name), options.len() - 1);
        match (self.center, self.shape) {
            (None | Some(Center::Member(_)), _) if is("frommember") && left >= 1 => {
                self.center = Some(member(set, options.at(1))?);
                Ok(2)
            }
            (None | Some(Center::Position(_)), _) if is("fromlonlat") && left >= 2 => {
                self.center = Some(Center::Position(position(options.from(1))?));
                Ok(3)
            }
            (_, None | Some((Shape::Circle(_), _))) if is("byradius") && left >= 2 => {
                self.shape = Some(circle(options.from(1))?);
                Ok(3)
            }
            (_, None | Some((Shape::Rectangle(..), _))) if is("bybox") && left >= 3 => {
                self.shape = Some(rectangle(options.from(1))?);
                Ok(4)
            }
            _ => Err(CommandError::SYNTAX),
        }
    }

    /// The members in the area, in the order asked for.
    fn find<'k>(&self, set: Option<&'k SortedSet>) -> Vec<Found<'k>> {
        let (Some(Center::Member(Some(center)) | Center::Position(center)), Some((shape, _)), Some(set)) =
            (self.center, self.shape, set)
        else {
            return Vec::new();
        };
        let area = Area { center, shape };
        let squares = area.scores();
        let entries = squares.iter().flat_map(|scores| {
            let before = |edge: f64| set.count_scores(|score| score < edge);
            set.range(before(scores.start)..before(scores.end))
        });
        let found = entries.filter_map(|(member, score)| {
            let position = Position::of(score);
            area.distance(position).map(|distance| Found { member, score, position, distance })
        });
        let enough = self.count.unwrap_or(usize::MAX);
        let mut found: Vec<Found<'k>> = found.take(if self.any { enough } else { usize::MAX }).collect();
        // Without an order the nearest come first, or a count would mean little.
        match self.order.or(self.count.filter(|_| !self.any).map(|_| Order::Nearest)) {
            Some(Order::Nearest) => found.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
            Some(Order::Farthest) => found.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
            None => {}
        }
        found.truncate(enough);
        found
    }

    /// Replies what was found.
    fn show(&self, set: Option<&SortedSet>, reply: &mut Reply<'_>) -> Outcome {
        let (found, unit) = (self.find(set), self.unit());
        let extras = [self.with_distance, self.with_score, self.with_position];
        let extras = extras.into_iter().filter(|wanted| *wanted).count();
        reply.array(found.len());
        for Found { member, score, position, distance } in found {
            if extras > 0 {
                reply.array(1 + extras);
            }
            reply.bulk(&member);
            if self.with_distance {
                write_distance(distance / unit, reply);
            }
            if self.with_score {
                reply.integer(score as i64);
            }
            if self.with_position {
                write_position(position, reply);
            }
        }
        Ok(())
    }

    /// What was found, as a sorted set of its own.
    fn collect(&self, set: Option<&SortedSet>) -> SortedSet {
        let (mut results, unit) = (SortedSet::default(), self.unit());
        for Found { member, score, distance, .. } in self.find(set) {
            results.set(&member, if self.store_distances { distance / unit } else { score });
        }
        results
    }

    fn unit(&self) -> f64 {
        self.shape.map_or(1.0, |(_, unit)| unit)
    }
}

/// What GEORADIUS and its kin ask for, whose radius and options begin at `behind`.
fn by_radius<'a>(
    set: Option<&SortedSet>,
    args: Args<'a>,
    asks: Asks,
    center: Center,
    behind: usize,
) -> Result<Query<'a>, CommandError> {
    // Where there is no member to search around, Redis does not look at the radius.
    let shape = match center {
        Center::Member(None) => (Shape::Circle(0.0), 1.0),
        _ => circle(args.from(behind))?,
    };
    let query = Query { center: Some(center), shape: Some(shape), ..Query::new(asks) };
    query.with_options(set, args.name(), args.from(behind + 2))
}

fn around_position<'a>(
    set: Option<&SortedSet>,
    args: Args<'a>,
    asks: Asks,
) -> Result<Query<'a>, CommandError> {
    by_radius(set, args, asks, Center::Position(position(args.from(2))?), 4)
}

fn around_member<'a>(set: Option<&SortedSet>, args: Args<'a>, asks: Asks) -> Result<Query<'a>, CommandError> {
    by_radius(set, args, asks, member(set, args.at(2))?, 3)
}

/// Searches a set, and replies the results or stores them.
fn search<'a>(
    keys: &mut Locked<'_>,
    source: &[u8],
    query: impl FnOnce(Option<&SortedSet>) -> Result<Query<'a>, CommandError>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let set = keys.get::<SortedSet>(source)?;
    let query = query(set)?;
    let Some(target) = query.store else { return query.show(set, reply) };
    let results = query.collect(set);
    reply.integer(results.len() as i64);
    keys.put(target, results, Deadline::Never);
    Ok(())
}

/// Whether the COUNT of a search that stores its result ends between two members at the same distance.
pub(crate) fn depends_on_ties(name: &str, keys: &Locked<'_>, args: Args<'_>) -> Result<bool, CommandError> {
    let set = keys.get::<SortedSet>(args.at(if name == "geosearchstore" { 2 } else { 1 }))?;
    let query = match name {
        "georadius" => around_position(set, args, Asks::Radius)?,
        "georadiusbymember" => around_member(set, args, Asks::Radius)?,
        _ => Query::new(Asks::SearchStore).with_options(set, args.name(), args.from(3))?,
    };
    let Some(count) = query.count.filter(|_| !query.any) else { return Ok(false) };
    let found = Query { count: Some(count.saturating_add(1)), ..query }.find(set);
    Ok(matches!(found.get(count - 1..), Some([last, next]) if last.distance == next.distance))
}

fn geosearch(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<SortedSet>(args.at(1))?;
    Query::new(Asks::Search).with_options(set, args.name(), args.from(2))?.show(set, reply)
}

fn geosearchstore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let query = Query { store: Some(args.at(1)), ..Query::new(Asks::SearchStore) };
    search(keys, args.at(2), |set| query.with_options(set, args.name(), args.from(3)), reply)
}

fn georadius(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    search(keys, args.at(1), |set| around_position(set, args, Asks::Radius), reply)
}

fn georadius_ro(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<SortedSet>(args.at(1))?;
    around_position(set, args, Asks::RadiusOnly)?.show(set, reply)
}

fn georadiusbymember(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    search(keys, args.at(1), |set| around_member(set, args, Asks::Radius), reply)
}

fn georadiusbymember_ro(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<SortedSet>(args.at(1))?;
    around_member(set, args, Asks::RadiusOnly)?.show(set, reply)
}
