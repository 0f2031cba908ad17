use std::io::Read;
use std::sync::mpsc;

use http::StatusCode;

use super::*;
use crate::engine::metadata::tests::states_of;

fn state() -> Arc<Metadata> {
    Arc::new(states_of(1, 200, 20).remove(0))
}

#[tokio::test]
async fn both_encodings_have_the_same_content() {
    let state = state();
    let (_publish, published) = watch::channel(state.clone());
    let maps = MapCache::default();
    let gzipped = maps.at_least(state.revision(), Coding::Gzip, &published).await.unwrap();
    let plain = maps.at_least(state.revision(), Coding::Identity, &published).await.unwrap();
    assert_eq!(
        (plain.revision, plain.json.as_ptr()),
        (gzipped.revision, gzipped.json.as_ptr()),
        "written once"
    );
    let mut decompressed = Vec::new();
    flate2::read::GzDecoder::new(&gzipped.gzip.unwrap()[..]).read_to_end(&mut decompressed).unwrap();
    assert_eq!(decompressed, plain.json);
}

#[tokio::test]
async fn there_is_no_map_before_bootstrap() {
    let (_publish, published) = watch::channel(Arc::new(Metadata::new()));
    let refused =
        MapCache::default().at_least(Revision(0), Coding::Identity, &published).await.err().unwrap();
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
}

/// Otherwise each request under write load would start its own encoding, even after its client disconnected.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_share_one_encoding_despite_disconnects() {
    let states = states_of(1, 200, 20);
    let (publish, published) = watch::channel(Arc::new(states[0].clone()));
    let maps = MapCache::default();
    let (go_on, may_go_on) = mpsc::channel::<()>();
    let (begun, has_begun) = tokio::sync::oneshot::channel();
    let first = tokio::spawn({
        let (maps, published, revision) = (maps.clone(), published.clone(), states[0].revision());
        let encode = move |state: &Metadata| {
            begun.send(()).unwrap();
            may_go_on.recv().unwrap();
            EncodedMap::of(state)
        };
        async move { maps.encode_with(encode, revision, Coding::Identity, &published).await }
    });
    has_begun.await.unwrap();
    first.abort();
    assert!(first.await.is_err());
    publish.send_replace(Arc::new(states[1].clone()));
    let (asking, mut have_asked) = watch::channel(0);
    let ask = |coding| {
        let (maps, published, revision) = (maps.clone(), published.clone(), states[1].revision());
        let asking = asking.clone();
        tokio::spawn(async move {
            asking.send_modify(|asking| *asking += 1);
            maps.at_least(revision, coding, &published).await.unwrap()
        })
    };
    let others: Vec<_> = [Coding::Identity, Coding::Gzip].repeat(10).into_iter().map(ask).collect();
    have_asked.wait_for(|asking| *asking == others.len()).await.unwrap();
    assert!(others.iter().all(|other| !other.is_finished()), "two maps are written at once");
    // The waiting requests get the state that is published when they acquire the lock.
    publish.send_replace(Arc::new(states[2].clone()));
    go_on.send(()).unwrap();
    let mut encoded = Vec::new();
    for other in others {
        encoded.push(other.await.unwrap());
    }
    for other in &encoded {
        assert_eq!(other.revision, states[2].revision());
        assert_eq!(other.json.as_ptr(), encoded[0].json.as_ptr(), "it is written once for all");
    }
}
