//! Numbers as people read them.

/// A count with three digits or so: `12.3 M`.
#[must_use]
pub fn short(count: u64) -> String {
    let unit = [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")].into_iter().find(|(size, _)| count as f64 >= *size);
    unit.map_or_else(|| count.to_string(), |(size, unit)| format!("{:.1} {unit}", count as f64 / size))
}

/// A size as settings take it: `1.5TiB`.
#[must_use]
pub fn bytes(count: u64) -> String {
    let unit = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(bits, _)| count >> bits > 0);
    unit.map_or_else(
        || count.to_string(),
        |(bits, unit)| format!("{}{unit}", (count as f64 / 2_f64.powi(bits) * 10.0).round() / 10.0),
    )
}

/// A share: `12.3 %`.
#[must_use]
pub fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}

/// A time of one GPU, with what it costs at a price for an hour.
pub(crate) fn gpu_time(seconds: f64, price: Option<f64>) -> String {
    let time = match seconds {
        360.0.. => format!("{:.2} GPU-hours", seconds / 3600.0),
        _ => format!("{seconds:.1} GPU-seconds"),
    };
    match price {
        Some(price) => format!("{time}, worth {:.2}", price * seconds / 3600.0),
        None => time,
    }
}

/// 0 if the whole is.
pub(crate) fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}
