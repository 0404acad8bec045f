//! Objects in an S3 bucket.
//!
//! The parts of a killed multipart upload stay in the bucket, invisible and billed, and
//! `object_store` cannot list them. So each such upload has a marker in the folder of uploads: an
//! object with the upload's target name and id, one a line.
//!
//! Objects and parts are sent with their SHA-256, which a bucket with Object Lock demands. Some
//! S3-compatible servers refuse its headers; after such a refusal they are left out.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::signer::Url;
use object_store::{
    BackoffConfig, Certificate, ClientOptions, Error, GetOptions, ObjectStore, ObjectStoreExt,
    RetryConfig,
};
use ringbolt_connect::text::is_printable;
use ringbolt_server::log;
use tokio::task::JoinHandle;
use webpki_root_certs::TLS_SERVER_ROOT_CERTS;

use super::super::limits::{
    ANSWER_CHARS_MAX, CONNECT_TIME, LEFTOVER_UPLOAD_AGE, MARKER_BYTES_MAX, OBJECTS_MAX,
    READS_AHEAD, REQUEST_RETRIES, REQUEST_TIME, TRANSFER_RATE_MIN,
};
use super::super::name::{Object, UPLOADS, now_ns};
use super::download::{Body, Deferred};
use super::{Listed, Piece, StoreOptions, upload_name, upload_time_ns};

/// The bucket and prefix of an `s3://` location.
#[derive(Clone)]
pub struct Bucket {
    client: AmazonS3,
    /// Like `client`, but it sends a checksum with each upload.
    checksum_client: AmazonS3,
    sends_checksums: Arc<AtomicBool>,
    /// Cleared once the server has answered a range request with status 200.
    serves_ranges: Arc<AtomicBool>,
    name: String,
    prefix: Path,
}

/// An upload, which becomes a multipart upload with its first part.
pub struct Multipart {
    bucket: Bucket,
    name: String,
    started: Option<Started>,
    parts: Vec<PartId>,
    /// One part is sent while the next one is packed.
    sending: Option<JoinHandle<Result<PartId, String>>>,
}

struct Started {
    id: String,
    marker: String,
}

impl Bucket {
    /// `url` is `BUCKET/PREFIX`. Nothing is sent yet.
    pub(super) fn open(url: &str, options: &StoreOptions) -> Result<Bucket, String> {
        let (name, prefix) = url.split_once('/').unwrap_or((url, ""));
        // A secret key may contain a slash, so the @ after it can be anywhere.
        if !is_plain(name) || url.contains('@') {
            return Err("the location must be s3://BUCKET/PREFIX; credentials go in \
                        AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .into());
        }
        let prefix = Path::from_url_path(prefix).map_err(|error| format!("s3://{url}: {error}"))?;
        let builder = AmazonS3Builder::from_env().with_bucket_name(name);
        check_credentials(&builder, options)?;
        let (init_backoff, max_backoff) = (Duration::from_millis(100), Duration::from_secs(1));
        let retry = RetryConfig {
            backoff: BackoffConfig { init_backoff, max_backoff, base: 2.0 },
            max_retries: REQUEST_RETRIES,
            retry_timeout: REQUEST_TIME,
        };
        let builder = addressed(builder, name, options)?.with_retry(retry);
        let build = |builder: AmazonS3Builder| {
            builder.build().map_err(|error| format!("s3://{url}: {}", describe(&error)))
        };
        let client = build(builder.clone())?;
        // If AWS_CHECKSUM_ALGORITHM is set, `client` sends checksums already.
        let checksum_client = match builder.get_config_value(&Key::Checksum) {
            Some(_) => client.clone(),
            None => {
                let builder = builder.with_credentials(client.credentials().clone());
                build(builder.with_checksum_algorithm(Checksum::SHA256))?
            }
        };
        let sends_checksums = Arc::new(AtomicBool::new(options.s3_checksum.unwrap_or(true)));
        Ok(Bucket {
            client,
            checksum_client,
            sends_checksums,
            serves_ranges: Arc::new(AtomicBool::new(true)),
            name: name.to_owned(),
            prefix,
        })
    }

    pub(super) async fn list(&self, folder: &str) -> Result<Vec<Listed>, String> {
        let mut listing = self.client.list(Some(&self.path(folder)));
        let mut objects = Vec::new();
        while let Some(object) = self.request("list", folder, 0, listing.try_next()).await? {
            if objects.len() == OBJECTS_MAX {
                return Err(format!("{self}/{folder} has more than {OBJECTS_MAX} objects"));
            }
            let name = object.location.as_ref().strip_prefix(self.prefix.as_ref()).unwrap_or("");
            let name = name.trim_start_matches('/');
            // Some tools make an empty object for a folder.
            if name != folder {
                objects.push(Listed { name: name.to_owned(), bytes: object.size });
            }
        }
        Ok(objects)
    }

    pub(super) async fn read(&self, name: &str, range: Range<u64>) -> Result<Piece, String> {
        if self.serves_ranges.load(Ordering::Relaxed) {
            let options = GetOptions::new().with_range(Some(range.clone()));
            match self.get(name, range.clone(), options).await {
                Err(error) if is_not_partial(&error) => {
                    self.serves_ranges.store(false, Ordering::Relaxed);
                }
                result => return result.map(Piece::Read),
            }
        }
        // The first piece needs no range request. Most segments have only that piece, so they can
        // still be read ahead.
        if range.start == 0 {
            return self.get(name, range, GetOptions::new()).await.map(Piece::Read);
        }
        let piece = Deferred { bucket: self.clone(), name: name.to_owned(), range };
        Ok(Piece::Deferred(Box::new(piece)))
    }

    /// Starts to read an object from its beginning; `None` if it does not exist.
    pub(super) async fn get_whole(&self, name: &str) -> Result<Option<Body>, String> {
        let get = async { unless_missing(self.client.get(&self.path(name)).await) };
        Ok(self.request("read", name, 0, get).await?.map(Body::new))
    }

    pub(super) async fn denies_reading(&self, name: &str) -> bool {
        let path = self.path(name);
        let answer = tokio::time::timeout(REQUEST_TIME, self.client.get(&path)).await;
        matches!(answer, Ok(Err(Error::PermissionDenied { .. })))
    }

    pub(super) fn begin(&self, name: &str) -> Multipart {
        let (bucket, name) = (self.clone(), name.to_owned());
        Multipart { bucket, name, started: None, parts: Vec::new(), sending: None }
    }

    pub(super) async fn delete(&self, names: &[String]) -> Result<(), String> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut deletions = self.client.delete_stream(stream::iter(paths).boxed());
        for name in names {
            let deletion = async { unless_missing(deletions.try_next().await) };
            self.request("delete", name, 0, deletion).await?;
        }
        Ok(())
    }

    pub(super) async fn leftovers(&self) -> Result<Vec<Listed>, String> {
        let is_old =
            |time_ns| Duration::from_nanos(now_ns().saturating_sub(time_ns)) >= LEFTOVER_UPLOAD_AGE;
        let mut markers = self.list(UPLOADS).await?;
        markers.retain(|marker| {
            (1..=MARKER_BYTES_MAX).contains(&marker.bytes)
                && upload_time_ns(&marker.name).is_some_and(is_old)
        });
        let mut leftovers = Vec::new();
        for marker in markers {
            // A marker that cannot be read fails its own deletion, and not the whole pruning.
            if !matches!(self.upload_of(&marker).await, Ok(None)) {
                leftovers.push(marker);
            }
        }
        Ok(leftovers)
    }

    pub(super) async fn delete_leftover(&self, marker: &Listed) -> Result<(), String> {
        match self.upload_of(marker).await? {
            Some((name, upload)) => self.abort(&name, upload).await,
            None => Ok(()),
        }
    }

    /// The target name and the upload that a marker stands for. `None` if this release has not
    /// written the marker, which may be the only record of another release's upload.
    async fn upload_of(&self, marker: &Listed) -> Result<Option<(String, Started)>, String> {
        let text = self.get(&marker.name, 0..marker.bytes, GetOptions::new()).await?;
        let text = text.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let known = text.split_once('\n').filter(|(name, _)| Object::parse(name, 0).is_some());
        Ok(known.map(|(name, id)| {
            (name.to_owned(), Started { id: id.to_owned(), marker: marker.name.clone() })
        }))
    }

    /// Takes `range` from the answer to one request; `None` if the object does not exist.
    async fn get(
        &self,
        name: &str,
        range: Range<u64>,
        options: GetOptions,
    ) -> Result<Option<Bytes>, String> {
        // Up to `READS_AHEAD` reads share the bandwidth, so the time limit allows for all of them.
        let (path, bytes) = (self.path(name), (range.end - range.start) * READS_AHEAD as u64);
        let get =
            async { Body::new(self.client.get_opts(&path, options).await?).take(range).await };
        self.request("read", name, bytes, async { unless_missing(get.await) }).await
    }

    async fn put(&self, name: &str, data: Bytes) -> Result<(), String> {
        let (path, data) = (&self.path(name), &data);
        let put = |client: AmazonS3| async move { client.put(path, data.clone().into()).await };
        self.write(name, data.len() as u64, put).await.map(drop)
    }

    /// Makes a request of an upload with a checksum, or without one if the server refuses that.
    async fn write<T, F: Future<Output = Result<T, Error>>>(
        &self,
        name: &str,
        bytes: u64,
        request: impl Fn(AmazonS3) -> F,
    ) -> Result<T, String> {
        let send = |client: &AmazonS3| self.request("write", name, bytes, request(client.clone()));
        if !self.sends_checksums.load(Ordering::Relaxed) {
            return send(&self.client).await;
        }
        match send(&self.checksum_client).await {
            Err(refusal) if refuses_checksums(&refusal) => {
                let answer = send(&self.client).await?;
                let text = "the S3 server takes no checksums; uploading without them";
                log::warn(text, vec![("error", refusal.into())]);
                self.sends_checksums.store(false, Ordering::Relaxed);
                Ok(answer)
            }
            result => result,
        }
    }

    async fn abort(&self, name: &str, upload: Started) -> Result<(), String> {
        let path = self.path(name);
        let abort = async { unless_missing(self.client.abort_multipart(&path, &upload.id).await) };
        self.request("abort the upload of", name, 0, abort).await?;
        self.delete(&[upload.marker]).await
    }

    /// Awaits a request that moves about `bytes`, but not for ever.
    pub(super) async fn request<T>(
        &self,
        action: &str,
        name: &str,
        bytes: u64,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, String> {
        let limit = REQUEST_TIME + Duration::from_secs(bytes / TRANSFER_RATE_MIN);
        let cause = match tokio::time::timeout(limit, request).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => describe(&error),
            Err(_) => format!("no answer within {} s", limit.as_secs()),
        };
        Err(format!("cannot {action} {self}/{name}: {cause}"))
    }

    fn path(&self, name: &str) -> Path {
        name.split('/').fold(self.prefix.clone(), Path::join)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.prefix.is_root() { "" } else { "/" };
        write!(out, "s3://{}{slash}{}", self.name, self.prefix)
    }
}

impl Multipart {
    pub(super) async fn part(&mut self, part: Bytes) -> Result<(), String> {
        let id = self.start().await?;
        self.await_part().await?;
        let (bucket, name, number) = (self.bucket.clone(), self.name.clone(), self.parts.len());
        self.sending = Some(tokio::spawn(async move {
            let (path, id, part) = (&bucket.path(&name), &id, &part);
            let put = |client: AmazonS3| async move {
                client.put_part(path, id, number, part.clone().into()).await
            };
            bucket.write(&name, part.len() as u64, put).await
        }));
        Ok(())
    }

    pub(super) async fn finish(mut self, rest: Bytes) -> Result<(), String> {
        let Some(id) = self.started.as_ref().map(|started| started.id.clone()) else {
            return self.bucket.put(&self.name, rest).await;
        };
        if !rest.is_empty() {
            self.part(rest).await?;
        }
        self.await_part().await?;
        // Joining the parts can take minutes. This nominal size adds a second for each part to the
        // time limit.
        let bytes = self.parts.len() as u64 * TRANSFER_RATE_MIN;
        let (path, parts) = (self.bucket.path(&self.name), std::mem::take(&mut self.parts));
        let complete = self.bucket.client.complete_multipart(&path, &id, parts);
        self.bucket.request("write", &self.name, bytes, complete).await?;
        if let Some(started) = self.started.take() {
            // The backup is stored. A marker that stays, as under an object lock, does no harm.
            let _ = self.bucket.delete(&[started.marker]).await;
        }
        Ok(())
    }

    /// Returns the upload's id, after creating the upload and its marker the first time.
    async fn start(&mut self) -> Result<String, String> {
        if let Some(started) = &self.started {
            return Ok(started.id.clone());
        }
        let (path, marker) = (&self.bucket.path(&self.name), upload_name());
        let create = |client: AmazonS3| async move { client.create_multipart(path).await };
        let id = self.bucket.write(&self.name, 0, create).await?;
        self.started = Some(Started { id: id.clone(), marker: marker.clone() });
        self.bucket.put(&marker, format!("{}\n{id}", self.name).into()).await?;
        Ok(id)
    }

    async fn await_part(&mut self) -> Result<(), String> {
        let Some(sending) = &mut self.sending else { return Ok(()) };
        let result = sending.await;
        self.sending = None;
        self.parts.push(result.map_err(|error| error.to_string())??);
        Ok(())
    }
}

impl Drop for Multipart {
    fn drop(&mut self) {
        if let Some(sending) = &self.sending {
            sending.abort();
        }
        let runtime = tokio::runtime::Handle::try_current();
        if let (Some(started), Ok(runtime)) = (self.started.take(), runtime) {
            let (bucket, name) = (self.bucket.clone(), std::mem::take(&mut self.name));
            // If this fails, the marker stays and pruning tries again.
            runtime.spawn(async move { bucket.abort(&name, started).await });
        }
    }
}

/// Refuses a location without credentials. `object_store` would otherwise ask the metadata service,
/// which takes long to fail outside a cloud, and inside one uses a role that was not chosen for
/// this.
fn check_credentials(builder: &AmazonS3Builder, options: &StoreOptions) -> Result<(), String> {
    for (key, variable) in [
        (Key::AccessKeyId, "AWS_ACCESS_KEY_ID"),
        (Key::SecretAccessKey, "AWS_SECRET_ACCESS_KEY"),
        (Key::Token, "AWS_SESSION_TOKEN"),
    ] {
        if builder.get_config_value(&key).is_some_and(|value| value.contains(char::is_control)) {
            return Err(format!("{variable} contains a line break or another control character"));
        }
    }
    let has = |key: Key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    let has_keys = has(Key::AccessKeyId) && has(Key::SecretAccessKey);
    let has_web_identity = has(Key::WebIdentityTokenFile) && has(Key::RoleArn);
    if has_keys || has_web_identity || options.s3_instance_credentials {
        return Ok(());
    }
    Err("no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give \
         --s3-instance-credentials to use the role of this instance or container"
        .into())
}

/// Applies the flags that say where the server is, over the variables in `builder`.
fn addressed(
    mut builder: AmazonS3Builder,
    bucket: &str,
    options: &StoreOptions,
) -> Result<AmazonS3Builder, String> {
    if let Some(region) = &options.s3_region {
        builder = builder.with_region(region);
    }
    let region = builder.get_config_value(&Key::Region).unwrap_or_else(|| "us-east-1".into());
    if !is_plain(&region) {
        return Err("the S3 region must be a name such as eu-west-1".into());
    }
    let endpoint = (options.s3_endpoint.clone())
        .or_else(|| builder.get_config_value(&Key::S3Endpoint))
        .or_else(|| builder.get_config_value(&Key::Endpoint));
    // A wildcard certificate does not cover a bucket name with a dot.
    let is_path_style = options.s3_path_style.unwrap_or(endpoint.is_some() || bucket.contains('.'));
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let (scheme, host) = endpoint.trim_end_matches('/').split_once("://").unwrap_or_default();
    let bucket = if is_path_style { String::new() } else { format!("{bucket}.") };
    let endpoint = format!("{scheme}://{bucket}{host}");
    // `object_store` parses the URL in both these ways for each request, and panics if one fails.
    let is_valid = endpoint.parse::<http::Uri>().is_ok() && Url::parse(&endpoint).is_ok();
    if !is_valid || !["http", "https"].contains(&scheme) || host.contains(['@', '?', '#']) {
        return Err("the S3 endpoint must be https://HOST[:PORT] or http://HOST[:PORT]; without \
                    path style, BUCKET.HOST must be a host name"
            .into());
    }
    Ok(builder
        .with_config(Key::S3Endpoint, endpoint)
        .with_virtual_hosted_style_request(!is_path_style)
        .with_client_options(client_options(options)?.with_allow_http(scheme == "http")))
}

fn client_options(options: &StoreOptions) -> Result<ClientOptions, String> {
    // `Bucket::request` sets the time limit, by the size of the transfer. The default limit for
    // connecting includes the lookup, which one silent name server makes longer than that.
    let client = ClientOptions::new().with_timeout_disabled().with_connect_timeout(CONNECT_TIME);
    let bundle = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty());
    let Some(path) = options.s3_cacert.clone().or(bundle.map(PathBuf::from)) else {
        return Ok(with_some_roots(client));
    };
    let shown = path.display();
    let pem = std::fs::read(&path).map_err(|error| format!("cannot read {shown}: {error}"))?;
    let found = Certificate::from_pem_bundle(&pem).ok().filter(|found| !found.is_empty());
    let certificates = found.ok_or_else(|| format!("{shown} holds no PEM certificate"))?;
    Ok(certificates.into_iter().fold(client, ClientOptions::with_root_certificate))
}

/// Adds Mozilla's root certificates if the system has none, as in the container image. Without any,
/// no client can be built, not even for `http://`.
fn with_some_roots(client: ClientOptions) -> ClientOptions {
    if !rustls_native_certs::load_native_certs().certs.is_empty() {
        return client;
    }
    let roots = TLS_SERVER_ROOT_CERTS.iter().filter_map(|der| Certificate::from_der(der).ok());
    roots.fold(client, ClientOptions::with_root_certificate)
}

/// Whether a failed request's message says that the server lacks the checksum headers.
fn refuses_checksums(message: &str) -> bool {
    let text = message.to_ascii_lowercase().replace(' ', "");
    let is_lacking = ["unsupported", "notsupported"].iter().any(|word| text.contains(word));
    text.contains("notimplemented") || (is_lacking && text.contains("checksum"))
}

/// Whether a failed request's message says that a range was answered without status 206.
/// `object_store` does not export the type of that error.
fn is_not_partial(message: &str) -> bool {
    message.contains("non-partial response")
}

fn is_plain(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

/// The cause of an error in one line. Of a server's XML answer only the code and the message are
/// shown, because the rest can repeat the request's headers with the session token (OS3).
fn describe(error: &Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    let element = |tag: &str| {
        let (_, rest) = text.split_once(&format!("<{tag}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let text = match element("Code") {
        Some(code) => format!("{code}: {}", element("Message").unwrap_or("")),
        None => text.split('<').next().unwrap_or("").to_owned(),
    };
    let printable = text.chars().map(|c| if is_printable(c) { c } else { ' ' });
    printable.take(ANSWER_CHARS_MAX).collect::<String>().trim_end_matches([' ', ':']).to_owned()
}

fn unless_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}
