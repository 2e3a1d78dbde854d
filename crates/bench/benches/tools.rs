//! The stand-alone tools against the hash of one 64-byte block, the unit in which hash trees are best
//! compared: divide a figure by `hash/64B` to carry it to another machine.

#![allow(clippy::unwrap_used)]

use core::hint::black_box;
use core::time::Duration;

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use hearsay_proto::merkle::{HashKey, MerkleMap};
use hearsay_proto::phi::{ArrivalWindow, Model, Threshold, phi};
use hearsay_proto::ring::{HashRing, RingMember, RingOptions, key_hash};

fn block(number: u64) -> [u8; 64] {
    let mut block = [0; 64];
    block[..8].copy_from_slice(&number.to_le_bytes());
    block
}

fn hashes(c: &mut Criterion) {
    let key = HashKey::new("bench");
    let input = block(7);
    c.bench_function("hash/64B", |b| b.iter(|| key.element(black_box(&input))));
    c.bench_function("hash/node", |b| b.iter(|| key.node(1, 2, 3, black_box(4))));
}

fn maps(c: &mut Criterion) {
    let mut map = MerkleMap::new();
    for number in 0..100_000u64 {
        map.set(&number.to_le_bytes(), b"value");
    }
    let _ = map.root();
    let mut number = 0u64;
    c.bench_function("map/set one and root/100000", |b| {
        b.iter(|| {
            number += 1;
            map.set(&(number * 7919 % 100_000).to_le_bytes(), &number.to_le_bytes());
            map.root()
        });
    });
    let mut other = map.clone();
    other.set(&5u64.to_le_bytes(), b"different");
    let _ = (map.root(), other.root());
    c.bench_function("map/diff of one/100000", |b| b.iter(|| map.diff(&other).keys.len()));
    let mut group = c.benchmark_group("map");
    group.sample_size(10);
    group.bench_function("build and root/100000", |b| {
        b.iter(|| {
            let mut map = MerkleMap::new();
            for number in 0..100_000u64 {
                map.set(&number.to_le_bytes(), b"value");
            }
            map.root()
        });
    });
    group.finish();
}

fn detectors(c: &mut Criterion) {
    for model in [Model::Normal, Model::Exponential, Model::Pekko] {
        c.bench_function(&format!("phi/{model:?}"), |b| {
            b.iter(|| phi(model, black_box(1800.0), 1000.0, 100.0))
        });
        c.bench_function(&format!("phi timeout/{model:?}"), |b| {
            b.iter(|| Threshold::new(model, black_box(8.0)).timeout(1000.0, 100.0));
        });
    }
    let mut window = ArrivalWindow::new(1000);
    let mut interval_us = 0;
    c.bench_function("phi window/push and phi", |b| {
        b.iter(|| {
            interval_us = (interval_us + 7919) % 1_000_000;
            window.push(Duration::from_micros(interval_us));
            window.phi(Duration::from_millis(1800), Model::Normal, Duration::from_millis(100))
        });
    });
}

fn rings(c: &mut Criterion) {
    for size in [10usize, 100, 1000] {
        let mut ring = HashRing::new(RingOptions::default()).unwrap();
        ring.change((0..size).map(|name| RingMember::new(format!("api-{name}"))), []).unwrap();
        let mut user = 0u64;
        c.bench_function(&format!("ring/owner/{size}"), |b| {
            b.iter(|| {
                user += 1;
                ring.owners(&user.to_le_bytes(), 1).len()
            });
        });
        c.bench_function(&format!("ring/3 owners/{size}"), |b| {
            b.iter(|| {
                user += 1;
                ring.owners(&user.to_le_bytes(), 3).len()
            });
        });
        c.bench_function(&format!("ring/add one/{size}"), |b| {
            b.iter_batched(
                || ring.clone(),
                |mut ring| {
                    ring.change([RingMember::new("joiner")], []).unwrap();
                    ring
                },
                BatchSize::LargeInput,
            );
        });
    }
    c.bench_function("ring/key hash", |b| b.iter(|| key_hash(black_box(b"user:42"))));
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_millis(1200))
        .sample_size(30);
    targets = hashes, maps, detectors, rings
}
criterion_main!(benches);
