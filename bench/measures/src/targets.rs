//! The quantities that the measures report, and the bounds that Ringbolt must meet in them.

use ringbolt_bench::{Better, Cell, Figure, TargetResult, quantity, significant, with_time_unit};

use Target::{NoneAtAll, OursMax, OursMin, RatioMax, RatioMin};

/// One kind of figure. A measure's function and its targets share the constant, so a change of its
/// text cannot separate them.
#[derive(Clone, Copy)]
pub struct Quantity {
    /// The part of the measure that it belongs to, such as one of several loads. It may be empty.
    part: &'static str,
    name: &'static str,
    pub unit: &'static str,
    better: Better,
}

/// The bound that a figure must meet.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// Maximum ratio of Ringbolt's value to etcd's.
    RatioMax(f64),
    /// Minimum ratio of Ringbolt's value to etcd's.
    RatioMin(f64),
    /// Maximum of Ringbolt's value.
    OursMax(f64),
    /// Minimum of Ringbolt's value.
    OursMin(f64),
    /// Ringbolt's value is 0 in every round. A median would hide the failures of one round.
    NoneAtAll,
}

/// Returns a quantity of which less is better.
pub const fn cost(name: &'static str, unit: &'static str) -> Quantity {
    Quantity { part: "", name, unit, better: Better::Lower }
}

/// Returns a quantity of which more is better.
pub const fn gain(name: &'static str, unit: &'static str) -> Quantity {
    Quantity { better: Better::Higher, ..cost(name, unit) }
}

/// Returns a quantity that only describes a run. Its name says what it counts.
pub const fn plain(name: &'static str) -> Quantity {
    Quantity { better: Better::Neither, ..cost(name, "") }
}

impl Quantity {
    /// Returns the same quantity in one part of a measure.
    pub const fn at(self, part: &'static str) -> Quantity {
        Quantity { part, ..self }
    }

    /// Returns the name in a report, without that of the measure.
    pub fn name(self) -> String {
        let parts = [self.part, self.name].into_iter().filter(|text| !text.is_empty());
        parts.collect::<Vec<_>>().join(", ")
    }

    /// Returns a measured value. NaN stands for one that could not be measured.
    pub fn of(self, value: f64) -> Figure {
        Figure::new(&self.name(), self.unit, value, self.better)
    }
}

impl Target {
    /// Checks Ringbolt's rounds of a figure. A figure that was not measured misses its target.
    pub fn judge(self, name: &str, unit: &str, cell: Option<&Cell>) -> TargetResult {
        let (measure, unit) = with_time_unit(name, unit);
        let value = cell.and_then(|cell| match self {
            RatioMax(_) | RatioMin(_) => cell.ratio.map(|ratio| ratio.median),
            OursMax(_) | OursMin(_) => Some(cell.value.median),
            NoneAtAll => Some(cell.value.highest),
        });
        let result = value.map_or("not measured".to_owned(), |value| match self {
            RatioMax(_) | RatioMin(_) => format!("{} × etcd", significant(value)),
            _ => quantity(value, unit),
        });
        let is_met = value.is_some_and(|value| self.is_met(value));
        TargetResult { measure, result, bound: self.text(unit), is_met }
    }

    fn is_met(self, value: f64) -> bool {
        match self {
            RatioMax(max) | OursMax(max) => value <= max,
            RatioMin(min) | OursMin(min) => value >= min,
            NoneAtAll => value == 0.0,
        }
    }

    /// Formats the target of a figure with this unit, such as "at most 0.7 × etcd".
    fn text(self, unit: &str) -> String {
        match self {
            RatioMax(max) => format!("at most {max} × etcd"),
            RatioMin(min) => format!("at least {min} × etcd"),
            OursMax(max) => format!("at most {}", quantity(max, unit)),
            OursMin(min) => format!("at least {}", quantity(min, unit)),
            NoneAtAll => "0 in every round".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_inclusive_and_nan_never_meets_it() {
        assert_eq!([0.7, 0.71, f64::NAN].map(|it| RatioMax(0.7).is_met(it)), [true, false, false]);
        assert_eq!([1.2, 1.1, f64::NAN].map(|it| OursMin(1.2).is_met(it)), [true, false, false]);
        assert_eq!([0.0, 1.0, f64::NAN].map(|it| NoneAtAll.is_met(it)), [true, false, false]);
    }
}
