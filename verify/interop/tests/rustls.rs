//! A program that embeds the client, and uses rustls with its default features for connections of its own.
//!
//! Cargo unifies features. When the client enabled a second provider, rustls could not choose one, and panicked.

use ruvector_cluster_client::security::{Access, Credentials, SecurityDir, now_ms};

#[test]
fn a_program_with_default_rustls_gets_its_own_provider() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("security");
    SecurityDir::init(&out, &["127.0.0.1:7000".to_owned()], now_ms()).unwrap();
    Credentials::of_client(&Access::read_file(&out.join("admin.json")).unwrap()).unwrap();
    assert!(rustls::crypto::CryptoProvider::get_default().is_none(), "the client installed a provider");

    let roots = rustls::RootCertStore::empty();
    #[expect(deprecated, reason = "only this constructor chooses a provider by the enabled features")]
    let config = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let own = rustls::crypto::aws_lc_rs::default_provider();
    assert_eq!(config.crypto_provider().cipher_suites, own.cipher_suites);
}
