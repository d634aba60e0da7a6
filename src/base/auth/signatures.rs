//! Checks the signatures of JSON Web Tokens with the cryptography library ring. The crate `jsonwebtoken` needs such a
//! library, because it contains no cryptography of its own.
//!
//! Only asymmetric algorithms are supported. `HS256` and other algorithms with a shared secret are rejected, because
//! the server has only the issuer's public keys.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RSA_PKCS1_2048_8192_SHA384, RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256,
    RSA_PSS_2048_8192_SHA384, RSA_PSS_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents,
    UnparsedPublicKey, VerificationAlgorithm,
};
use signature::Verifier;

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| match ring_algorithm(*algorithm) {
        Some(ring_algorithm) => {
            Ok(Box::new(RingVerifier { algorithm: *algorithm, ring_algorithm, key: key.clone() }))
        }
        None => Err(Error::from(ErrorKind::InvalidAlgorithm)),
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// Selects ring as the cryptography library of `jsonwebtoken` in this process.
pub fn install() {
    // The call fails if another node in the same process has already selected ring. This is not an error.
    let _ = PROVIDER.install_default();
}

enum RingAlgorithm {
    Rsa(&'static RsaParameters),
    Curve(&'static dyn VerificationAlgorithm),
}

fn ring_algorithm(algorithm: Algorithm) -> Option<RingAlgorithm> {
    Some(match algorithm {
        Algorithm::RS256 => RingAlgorithm::Rsa(&RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => RingAlgorithm::Rsa(&RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => RingAlgorithm::Rsa(&RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => RingAlgorithm::Rsa(&RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => RingAlgorithm::Rsa(&RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => RingAlgorithm::Rsa(&RSA_PSS_2048_8192_SHA512),
        Algorithm::ES256 => RingAlgorithm::Curve(&ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => RingAlgorithm::Curve(&ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => RingAlgorithm::Curve(&ED25519),
        _ => return None,
    })
}

/// Whether the server accepts tokens with this signature algorithm.
pub(crate) fn is_supported(algorithm: Algorithm) -> bool {
    ring_algorithm(algorithm).is_some()
}

struct RingVerifier {
    algorithm: Algorithm,
    ring_algorithm: RingAlgorithm,
    key: DecodingKey,
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let checked = match (&self.ring_algorithm, self.key.kind()) {
            (RingAlgorithm::Rsa(parameters), DecodingKeyKind::RsaModulusExponent { n, e }) => {
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature)
            }
            (RingAlgorithm::Curve(algorithm), DecodingKeyKind::SecretOrDer(point)) => {
                UnparsedPublicKey::new(*algorithm, point).verify(message, signature)
            }
            _ => return Err(signature::Error::new()),
        };
        checked.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}
