//! The notice about a quantization that is too coarse.

use super::*;

const POINTS: u64 = 600;
const METRICS: [Metric; 3] = [Metric::Euclidean, Metric::Cosine, Metric::Dot];

/// Generates the vector with a given number.
type Data = fn(u64) -> Vec<f32>;

fn ordinary(n: u64) -> Vec<f32> {
    scattered(n, 64)
}

fn with_outlier(n: u64, size: f32) -> Vec<f32> {
    let mut vector = ordinary(n);
    vector[3] += size;
    vector
}

fn around(centre: u64, n: u64) -> Vec<f32> {
    ordinary(POINTS + centre).iter().zip(ordinary(n)).map(|(x, noise)| x + noise / 1_000.0).collect()
}

fn sparse(n: u64, weight: f32) -> Vec<f32> {
    let mut vector = vec![0.0; 2 * POINTS as usize];
    (vector[2 * n as usize], vector[2 * n as usize + 1]) = (1.0, weight);
    vector
}

fn rows(data: Data) -> Vec<Row> {
    let row = |n: u64| Row {
        key: n.to_string().into(),
        position: at(1, n + 1),
        value: value::encode(&data(n), "").unwrap(),
    };
    (0..POINTS).map(row).collect()
}

/// Returns the notice for each of [`METRICS`].
fn notices(data: Data, quantization: Quantization) -> [Option<String>; 3] {
    let rows = rows(data);
    METRICS.map(|metric| {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions::new(data(0).len(), metric).with_quantization(quantization);
        let points = Points::open(&dir.path().join("database-1"), &options).unwrap();
        points.write(&rows, &[]).unwrap();
        points.config_notice()
    })
}

#[test]
fn outlier_dimension_gets_a_notice_with_i8_and_none_with_f16() {
    let cases: [Data; 2] = [|n| with_outlier(n, 300.0), |n| with_outlier(n, [300.0, -300.0][n as usize % 2])];
    for data in cases {
        for notice in notices(data, Quantization::I8) {
            assert!(notice.unwrap().contains("--quantization f16"));
        }
        assert_eq!(notices(data, Quantization::F16), [None, None, None]);
    }
}

#[test]
fn vectors_far_from_the_origin_may_need_full_precision() {
    let data: Data = |n| ordinary(n).iter().map(|x| x + 10_000.0).collect();
    assert!(notices(data, Quantization::F16)[0].as_ref().unwrap().contains("--quantization none"));
    assert_eq!(notices(data, Quantization::None), [None, None, None]);
}

#[test]
fn suitable_vectors_get_no_notice() {
    let cases: [(&str, Data); 11] = [
        ("ordinary", ordinary),
        ("two dimensions", |n| scattered(n, 2)),
        ("mild outlier", |n| with_outlier(n, 5.0)),
        ("rare outliers", |n| with_outlier(n, if n % 50 == 0 { 300.0 } else { 0.0 })),
        ("equal", |_| ordinary(0)),
        ("zero", |_| vec![0.0; 8]),
        ("mostly duplicates", |n| ordinary(if n % 3 == 0 { n } else { 0 })),
        ("2 tight clusters", |n| around(n % 2, n)),
        ("10 tight clusters", |n| around(n % 10, n)),
        ("sparse", |n| sparse(n, 0.3)),
        ("binary with a common feature", |n| [sparse(n, 1.0), vec![1.0]].concat()),
    ];
    for (name, data) in cases {
        assert_eq!(notices(data, Quantization::I8), [None, None, None], "{name}");
    }
}

#[test]
fn notice_survives_a_restart_and_follows_the_data() {
    let (dir, outliers) = (tempfile::tempdir().unwrap(), rows(|n| with_outlier(n, 300.0)));
    let options = indexed(64, Metric::Cosine).with_quantization(Quantization::I8);
    let open = || Points::open(&dir.path().join("database-1"), &options).unwrap();
    open().write(&outliers, &[]).unwrap();
    let points = open();
    assert!(points.config_notice().is_some());
    points.write(&rows(ordinary), &[]).unwrap();
    assert_eq!(points.config_notice(), None);
    outliers.chunks(50).for_each(|batch| points.write(batch, &[]).unwrap());
    assert!(points.config_notice().is_some());
    points.write(&[], &outliers.into_iter().map(|row| row.key).collect::<Vec<_>>()).unwrap();
    assert_eq!(points.config_notice(), None);
}
