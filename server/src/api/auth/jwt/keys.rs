//! The keys that sign and verify JWTs, read from the PEM files that etcd takes.
//!
//! jsonwebtoken has every method of etcd but ES512, for which aws-lc-rs is called directly.

use std::path::Path;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey,
    RsaKeyPair, VerificationAlgorithm,
};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use ringbolt_connect::file::read_file;
use ringbolt_io::error_text;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};

use crate::api::auth::INVALID_OPTIONS;
use crate::api::auth::limits::KEY_FILE_BYTES_MAX;

const ES512: &str = "ES512";
const MISSING_KEY: &str = "auth: missing key data: the option priv-key names no key";

/// The value of the option `sign-method`.
#[derive(Clone, Copy)]
pub(super) enum Method {
    Common(Algorithm),
    Es512,
}

impl Method {
    pub(super) fn parse(name: &str) -> Option<Method> {
        if name == ES512 { Some(Method::Es512) } else { name.parse().ok().map(Method::Common) }
    }

    fn family(self) -> AlgorithmFamily {
        match self {
            Method::Common(algorithm) => algorithm.family(),
            Method::Es512 => AlgorithmFamily::Ec,
        }
    }

    fn curve(self) -> &'static EcdsaSigningAlgorithm {
        match self {
            Method::Common(Algorithm::ES384) => &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
            Method::Common(_) => &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
            Method::Es512 => &signature::ECDSA_P521_SHA512_FIXED_SIGNING,
        }
    }

    /// A verification algorithm that accepts the same public keys as this method, and a description
    /// of those keys for error messages.
    fn key_type(self) -> (&'static dyn VerificationAlgorithm, &'static str) {
        match self {
            Method::Common(Algorithm::ES256) => (&signature::ECDSA_P256_SHA256_FIXED, "P-256"),
            Method::Common(Algorithm::ES384) => (&signature::ECDSA_P384_SHA384_FIXED, "P-384"),
            Method::Es512 => (&signature::ECDSA_P521_SHA512_FIXED, "P-521"),
            Method::Common(Algorithm::EdDSA) => (&signature::ED25519, "Ed25519"),
            Method::Common(_) => (&signature::RSA_PKCS1_2048_8192_SHA256, "RSA, 2048 to 8192 bits"),
        }
    }
}

/// A public key, and the private key if this member may issue tokens.
pub(super) struct Keys {
    method: Method,
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
}

impl Keys {
    /// Reads the files of the options `pub-key` and `priv-key`. An error never quotes them.
    pub(super) fn load(
        method: Method,
        public: Option<&Path>,
        private: Option<&Path>,
    ) -> Result<Keys, String> {
        if method.family() == AlgorithmFamily::Hmac {
            // The whole file is the secret, including a final newline.
            let secret = private.map(read).transpose()?.unwrap_or_default();
            let keys =
                EncodingKey::from_secret(&secret).ok().zip(DecodingKey::from_secret(&secret).ok());
            let (signing, verifying) = keys.ok_or(MISSING_KEY)?;
            return Ok(Keys { method, signing: Some(signing), verifying });
        }
        let unusable = |kind: &str, path: &Path| {
            let (path, key_type) = (path.display(), method.key_type().1);
            format!("auth: {path} holds no unencrypted {kind} key in PEM of the type {key_type}")
        };
        let pair = private
            .map(|path| private_key(method, &read(path)?).ok_or_else(|| unusable("private", path)))
            .transpose()?;
        let given = public
            .map(|path| public_key(method, &read(path)?).ok_or_else(|| unusable("public", path)))
            .transpose()?;
        let (signing, derived) = pair.unzip();
        if given.is_some() && derived.is_some() && given != derived {
            return Err("auth: public and private keys don't match".to_owned());
        }
        let public = given.or(derived).ok_or(MISSING_KEY)?;
        let verifying = match method.family() {
            AlgorithmFamily::Rsa => DecodingKey::from_rsa_der(&public),
            AlgorithmFamily::Ec => DecodingKey::from_ec_der(&public),
            _ => DecodingKey::from_ed_der(&public),
        };
        Ok(Keys { method, signing, verifying })
    }

    pub(super) fn sign(&self, claims: &Value) -> Result<String, String> {
        let key =
            self.signing.as_ref().ok_or("auth: token signing attempted with verify-only key")?;
        let token = match self.method {
            Method::Common(method) => jsonwebtoken::encode(&Header::new(method), claims, key).ok(),
            Method::Es512 => sign_es512(claims, key),
        };
        token.ok_or_else(|| "auth: the token could not be signed".to_owned())
    }

    /// The claims of a token that this key has signed with this method. They are not checked.
    pub(super) fn verify(&self, token: &str) -> Option<Value> {
        let Method::Common(algorithm) = self.method else {
            return verify_es512(token, &self.verifying);
        };
        let mut validation = Validation::new(algorithm);
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_aud) = (false, false);
        jsonwebtoken::decode(token, &self.verifying, &validation).ok().map(|token| token.claims)
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    read_file(path, KEY_FILE_BYTES_MAX).map_err(|error| {
        format!("{INVALID_OPTIONS}: open {}: {}", path.display(), error_text(&error))
    })
}

/// The first private key in `text` (PKCS#8, PKCS#1 or SEC1), and its raw public key.
fn private_key(method: Method, text: &[u8]) -> Option<(EncodingKey, Vec<u8>)> {
    let key = PrivateKeyDer::from_pem_slice(text).ok()?;
    let der = key.secret_der();
    Some(match method.family() {
        AlgorithmFamily::Rsa => {
            let pair = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()?;
            (EncodingKey::from_rsa_pem(text).ok()?, pair.public_key().as_ref().to_vec())
        }
        AlgorithmFamily::Ec => {
            let pair = EcdsaKeyPair::from_private_key_der(method.curve(), der).ok()?;
            let pkcs8 = pair.to_pkcs8v1().ok()?;
            (EncodingKey::from_ec_der(pkcs8.as_ref()), pair.public_key().as_ref().to_vec())
        }
        _ => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?;
            let pkcs8 = pair.to_pkcs8v1().ok()?;
            (EncodingKey::from_ed_der(pkcs8.as_ref()), pair.public_key().as_ref().to_vec())
        }
    })
}

/// The raw form of the first public key in `text`: a certificate's, or one in X.509 or PKCS#1 form.
fn public_key(method: Method, text: &[u8]) -> Option<Vec<u8>> {
    Pem::iter_from_buffer(text).map_while(Result::ok).find_map(|block| {
        let der = &block.contents[..];
        let of_certificate =
            X509Certificate::from_der(der).map(|(_, it)| it.tbs_certificate.subject_pki);
        let info =
            of_certificate.or_else(|_| SubjectPublicKeyInfo::from_der(der).map(|(_, it)| it));
        let raw = info.map_or_else(|_| der.to_vec(), |it| it.subject_public_key.data.to_vec());
        ParsedPublicKey::new(method.key_type().0, &raw).is_ok().then_some(raw)
    })
}

fn sign_es512(claims: &Value, key: &EncodingKey) -> Option<String> {
    let header = json!({ "alg": ES512, "typ": "JWT" });
    let message = [&header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let pair = EcdsaKeyPair::from_pkcs8(Method::Es512.curve(), key.as_bytes()).ok()?;
    let signature = pair.sign(&SystemRandom::new(), message.as_bytes()).ok()?;
    Some(format!("{message}.{}", BASE64.encode(signature)))
}

fn verify_es512(token: &str, key: &DecodingKey) -> Option<Value> {
    let (message, signature) = token.rsplit_once('.')?;
    let (key, signature) = (key.try_get_as_bytes().ok()?, BASE64.decode(signature).ok()?);
    Method::Es512.key_type().0.verify_sig(key, message.as_bytes(), &signature).ok()?;
    let parse = |part| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
    let (header, claims) = message.split_once('.')?;
    parse(claims).filter(|_| parse(header).is_some_and(|header| header["alg"] == ES512))
}
