use super::*;

const NODES: Label = 2_000;

/// Spreads the labels over a square.
fn position(label: Label) -> [f32; 2] {
    [(label * 7_919 % 1_009) as f32, (label * 104_729 % 1_013) as f32]
}

fn distance(one: Label, other: Label) -> f32 {
    let ([a, b], [c, d]) = (position(one), position(other));
    (a - c).hypot(b - d)
}

/// Looks for even labels near node 1.
struct Even;

impl Query for Even {
    fn distance(&self, label: Label) -> f32 {
        distance(1, label)
    }

    fn allows(&self, label: Label) -> bool {
        label.is_multiple_of(2)
    }
}

/// Counts the nodes that a search for their own position doesn't find.
fn missed(links: &Links) -> usize {
    let nearest = |label| links.search(16, &|other| distance(label, other))[0];
    (0..NODES).filter(|label| nearest(*label) != (*label, 0.0)).count()
}

#[test]
fn nodes_from_several_threads_are_found_after_a_save() {
    let mut links = Links::new().unwrap();
    assert_eq!(links.search(1, &|_| 0.0), []);
    for start in (0..NODES).step_by(100) {
        links.reserve(100).unwrap();
        assert!(links.insert(start..start + 100, 4, &distance).is_empty());
    }
    assert_eq!(missed(&links), 0);
    let even = links.search(10, &Even);
    assert!(even.len() == 10 && even.iter().all(|(label, _)| label % 2 == 0), "{even:?}");

    let file = tempfile::NamedTempFile::new().unwrap();
    links.save(file.path()).unwrap();
    assert_eq!(missed(&Links::load(file.path()).unwrap()), 0);
}

#[test]
fn search_is_at_least_as_good_as_that_of_usearch() {
    let scattered = |one: Label, other: Label| distance(one, other) + (one ^ other) as f32 / 64.0;
    let mut links = Links::new().unwrap();
    links.reserve(NODES as usize).unwrap();
    assert!(links.insert(0..NODES, 1, &scattered).is_empty());
    for query in NODES..NODES + 50 {
        let search = || links.index.search(&[f32::from_bits(query)], 5).unwrap();
        let ours = links.search(5, &|other| scattered(query, other));
        let theirs = distance::lend(&scattered, search).distances;
        assert!(ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(hit, other)| hit.1 <= other));
    }
}

/// The nodes arrive in the order of their positions, and a thread often pauses in the middle of an insertion.
#[test]
fn neighbours_that_are_inserted_at_once_stay_reachable() {
    let on_line = |one: Label, other: Label| one.abs_diff(other) as f32;
    let slow = |one: Label, other: Label| {
        if one.abs_diff(other) == 40 {
            std::thread::sleep(std::time::Duration::from_micros(200));
        }
        on_line(one, other)
    };
    let mut links = Links::new().unwrap();
    links.reserve(NODES as usize).unwrap();
    assert!(links.insert(0..300, 1, &on_line).is_empty() && links.insert(300..NODES, 4, &slow).is_empty());
    let nearest = |label| links.search(64, &|other| on_line(label, other))[0].0;
    assert_eq!((0..NODES).filter(|label| nearest(*label) != *label).count(), 0);
}

#[test]
fn insertion_without_room_reports_each_label() {
    let failed = Links::new().unwrap().insert(5..8, 1, &distance);
    assert_eq!(failed.iter().map(|(label, _)| *label).collect::<Vec<_>>(), [5, 6, 7]);
}

#[test]
fn index_with_vectors_keeps_its_links() {
    let save = |key_of: fn(Label) -> u64| {
        let (metric, quantization) = (MetricKind::L2sq, ScalarKind::F32);
        let index =
            Index::new(&IndexOptions { dimensions: 2, metric, quantization, ..Default::default() }).unwrap();
        index.reserve(NODES as usize).unwrap();
        (0..NODES).for_each(|label| index.add(key_of(label), &position(label)).unwrap());
        let file = tempfile::NamedTempFile::new().unwrap();
        index.save(text_of(file.path()).unwrap()).unwrap();
        file
    };
    let (file, mut vectors) = (save(u64::from), Vec::new());
    let collect = |vector: &[f32]| {
        vectors.push(vector.to_vec());
        Ok(())
    };
    assert_eq!(missed(&Links::load_with_vectors(file.path(), collect).unwrap()), 0);
    assert_eq!(vectors, (0..NODES).map(position).collect::<Vec<_>>());
    assert!(Links::load(file.path()).is_err());
    assert!(Links::load_with_vectors(save(|label| u64::from(label ^ 1)).path(), |_| Ok(())).is_err());
}

fn built(nodes: Label) -> Links {
    let mut links = Links::new().unwrap();
    links.reserve(nodes as usize).unwrap();
    assert!(links.insert(0..nodes, 2, &distance).is_empty());
    links
}

#[test]
fn image_with_any_changed_byte_is_refused_or_safe_to_use() {
    const FEW: Label = 24;
    let intact = built(FEW).to_bytes().unwrap();
    assert!(Image::parse(intact.clone(), FEW as usize).is_ok());
    assert!(Image::parse(intact.clone(), FEW as usize - 1).is_err());
    let checked = |one, other| {
        assert!(one <= FEW && other <= FEW);
        distance(one, other)
    };
    for at in 0..intact.len() {
        assert!(Image::parse(intact[..at].to_vec(), FEW as usize).is_err(), "cut at {at}");
        let mut changed = intact.clone();
        changed[at] ^= 1 << (at % 7);
        let Ok(image) = Image::parse(changed, FEW as usize) else { continue };
        let mut links = Links::from_image(&image).unwrap();
        links.reserve(1).unwrap();
        assert!(links.insert(FEW..FEW + 1, 1, &checked).is_empty());
        assert!(!links.search(5, &|other| checked(0, other)).is_empty(), "byte {at}");
    }
}

#[test]
fn graph_of_any_subset_is_derived_and_takes_more_nodes() {
    let parent = built(NODES).to_bytes().unwrap();
    let two_distant_strips = |label: &Label| !(100.0..900.0).contains(&position(*label)[0]);
    let subsets: [fn(&Label) -> bool; 5] =
        [|label| label % 2 == 0, |label| label % 50 == 0, two_distant_strips, |label| *label == 7, |_| false];
    for is_kept in subsets {
        let mut kept: Vec<Label> = (0..NODES).filter(is_kept).collect();
        let mut derivation = Derivation::new(Image::parse(parent.clone(), NODES as usize).unwrap(), &kept);
        let count = kept.len() as Label;
        kept.extend(NODES..NODES + 20);
        let space = |one: Label, other: Label| distance(kept[one as usize], kept[other as usize]);
        derivation.advance(usize::MAX, &space);
        let mut links = derivation.to_links().unwrap();
        links.reserve(20).unwrap();
        assert!(links.insert(count..count + 20, 1, &space).is_empty());
        let is_missed = |label: &Label| links.search(16, &|other| space(*label, other))[0].0 != *label;
        assert_eq!((0..count + 20).filter(is_missed).count(), 0, "of {count}");
    }
}
