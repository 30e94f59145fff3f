//! The client side of Tang's McCallum-Relyea exchange. `jose` does the curve arithmetic, and gets every
//! key on standard input.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use futures_util::future::BoxFuture;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use machine_config::types::TangServer;
use machine_pki::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::host::programs;
use crate::storage::encryption::sealed::derive_key;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const JOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// An advertisement has about 1 KiB per pair of keys.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The data from which a secret can be computed again, but only with the server's private key.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TangBinding {
    pub server: TangServer,
    pub server_key: PublicKey,
    server_key_id: String,
    /// The private half of this key has been discarded.
    client_key: PublicKey,
    /// Responses are not authenticated. The digest keeps a wrong one from being stored in a key slot.
    pub secret_digest: String,
}

impl TangBinding {
    /// Agrees on a new secret with the key that the server advertises.
    pub async fn create(server: &TangServer) -> anyhow::Result<Self> {
        let server_key = advertised_keys(server).await?.remove(0);
        let server_key_id = thumbprint(&server_key.to_jwk()).await?;
        let client = generate_key(&server_key.crv).await?;
        let shared = combine(client.expose(), &server_key.to_jwk()).await?;
        Ok(Self {
            server: server.clone(),
            server_key,
            server_key_id,
            client_key: PublicKey::parse(client.expose())?,
            secret_digest: digest(&x_coordinate(&shared)?),
        })
    }

    /// Computes the secret. A one-time key hides it from the server and from the network.
    pub async fn recover(&self) -> anyhow::Result<Secret> {
        let blinding = generate_key(&self.server_key.crv).await?;
        let blinded = combine(&self.client_key.to_jwk(), blinding.expose()).await?;
        let blinded = PublicKey::parse(blinded.expose())?.to_jwk();
        let path = format!("/rec/{}", self.server_key_id);
        let response = request(self.server.address, Method::POST, &path, blinded).await?;
        let response = PublicKey::parse(&response)?.to_jwk();
        let excess = combine(blinding.expose(), &self.server_key.to_jwk()).await?;
        let secret = x_coordinate(&combine(&response, excess.expose()).await?)?;
        ensure!(
            digest(&secret) == self.secret_digest,
            "the server has responded with another key"
        );
        Ok(secret)
    }
}

/// The public fields of an elliptic curve JWK.
#[derive(Clone, Serialize, Deserialize, PartialEq, Eq)]
pub(super) struct PublicKey {
    crv: String,
    x: String,
    y: String,
}

impl PublicKey {
    fn parse(jwk: &str) -> anyhow::Result<Self> {
        serde_json::from_str::<Self>(jwk)
            .ok()
            .context("the response is not an elliptic curve key")
    }

    fn to_jwk(&self) -> String {
        json!({"alg": "ECMR", "kty": "EC", "crv": self.crv, "x": self.x, "y": self.y}).to_string()
    }
}

/// Returns the server's exchange keys, at least one, if the key with the pinned thumbprint has signed them.
pub(super) async fn advertised_keys(server: &TangServer) -> anyhow::Result<Vec<PublicKey>> {
    let response = request(server.address, Method::GET, "/adv", String::new()).await?;
    let (signed, keys) =
        parse_advertisement(&response).context("the response is not a Tang advertisement")?;
    let (mut pinned, mut exchange_keys) = (None, Vec::new());
    for key in keys {
        let jwk = key.to_string();
        if key["alg"] == "ECMR" {
            exchange_keys.push(PublicKey::parse(&jwk)?);
        } else if thumbprint(&jwk).await? == server.thumbprint {
            pinned = Some(jwk);
        }
    }
    let pinned = pinned.with_context(|| {
        format!(
            "the server does not advertise the key {}; compare the thumbprint with the output of \
             tang-show-keys",
            server.thumbprint
        )
    })?;
    let verified = jose(&["jws", "ver", "-i", &signed, "-k-"], &pinned).await;
    verified.context("the pinned key has not signed the server's advertisement")?;
    ensure!(
        !exchange_keys.is_empty(),
        "the server advertises no exchange key"
    );
    Ok(exchange_keys)
}

/// Fails unless the server still has the pinned key. Unlike the plain advertisement, this also finds a
/// key that a rotation has hidden, which still unlocks volumes.
pub(super) async fn require_pinned_key(server: &TangServer) -> anyhow::Result<()> {
    let path = format!("/adv/{}", server.thumbprint);
    let response = request(server.address, Method::GET, &path, String::new()).await?;
    parse_advertisement(&response)
        .map(drop)
        .context("the response is not a Tang advertisement")
}

/// Returns the JWS and the keys in its payload. The JWS is serialized again, so that `jose` verifies
/// exactly the payload that was parsed here.
fn parse_advertisement(text: &str) -> Option<(String, Vec<Value>)> {
    let signed: Value = serde_json::from_str(text).ok()?;
    let payload = BASE64URL_NOPAD
        .decode(signed["payload"].as_str()?.as_bytes())
        .ok()?;
    let payload: Value = serde_json::from_slice(&payload).ok()?;
    // A thumbprint covers only these fields. With a field "keys", jose would use other keys.
    let essential = |key: &Value| json!({"alg": key["alg"], "kty": "EC", "crv": key["crv"], "x": key["x"], "y": key["y"]});
    let keys = payload["keys"]
        .as_array()?
        .iter()
        .filter(|key| key["kty"] == "EC");
    Some((signed.to_string(), keys.map(essential).collect()))
}

fn x_coordinate(jwk: &Secret) -> anyhow::Result<Secret> {
    #[derive(Deserialize)]
    struct Point {
        x: Secret,
    }
    let point = serde_json::from_str::<Point>(jwk.expose()).ok();
    Ok(point.context("cannot parse the output of jose")?.x)
}

fn digest(secret: &Secret) -> String {
    HEXLOWER.encode(derive_key(secret, "machined tang digest v1").as_ref())
}

async fn jose(arguments: &[&str], input: &str) -> anyhow::Result<Secret> {
    programs::run("jose", arguments, input, JOSE_TIMEOUT)
        .await
        .map(Secret::new)
}

async fn thumbprint(jwk: &str) -> anyhow::Result<String> {
    let output = jose(&["jwk", "thp", "-i-", "-a", "S256"], jwk).await?;
    Ok(output.expose().trim().to_owned())
}

async fn generate_key(curve: &str) -> anyhow::Result<Secret> {
    let template = json!({"alg": "ECMR", "crv": curve}).to_string();
    jose(&["jwk", "gen", "-i-"], &template).await
}

/// Multiplies if `local` is a private key, adds if only `remote` is, and otherwise subtracts `remote`.
async fn combine(local: &str, remote: &str) -> anyhow::Result<Secret> {
    let input = Secret::new([local, remote].concat());
    jose(
        &["jwk", "exc", "-i", r#"{"alg":"ECMR"}"#, "-l-", "-r-"],
        input.expose(),
    )
    .await
}

async fn request(
    address: SocketAddr,
    method: Method,
    path: &str,
    body: String,
) -> anyhow::Result<String> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, address.to_string())
        .header(header::CONTENT_TYPE, "application/jwk+json")
        .body(Full::new(Bytes::from(body)))?;
    let sent: BoxFuture<'static, anyhow::Result<String>> = Box::pin(send(address, request));
    let response = tokio::time::timeout(REQUEST_TIMEOUT, sent).await;
    response.map_err(|_| anyhow!("no response within {} s", REQUEST_TIMEOUT.as_secs()))?
}

async fn send(address: SocketAddr, request: Request<Full<Bytes>>) -> anyhow::Result<String> {
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await?;
    let status = response.status();
    ensure!(
        status != StatusCode::NOT_FOUND,
        "the server does not have the key (HTTP status 404)"
    );
    ensure!(
        status == StatusCode::OK,
        "the server returned HTTP status {status}"
    );
    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES);
    let body = body.collect().await;
    let body = body.map_err(|error| anyhow!("{error}"))?.to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}
