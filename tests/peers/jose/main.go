// Command jose is an OpenID Connect issuer for tests. It signs tokens with go-jose, which shares no
// code with the proxies that verify them.
//
//	jose ADDRESS
//
//	/.well-known/openid-configuration  the discovery document
//	/keys                              the JWKS, with one key for each algorithm
//	/fetches                           the number of requests for /keys so far
//	/rotate                            replaces the ES256 key
//	/sign?key=KEY                      signs the claims in the request body
//
// KEY is an algorithm of the JWKS, or one of these, which no proxy may accept:
//
//	none       no signature
//	confusion  HS256, with the public RS256 key as the secret
//	swapped    PS256, with the key that is published for RS256
//	forged     an unpublished key, with the ID of the ES256 key
//	unknown    an unpublished key, with a new ID
package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"sync"

	"github.com/go-jose/go-jose/v4"
)

type issuer struct {
	sync.Mutex
	url     string
	keys    map[string]jose.JSONWebKey
	fetches int
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func newKey(algorithm string) jose.JSONWebKey {
	var key crypto.Signer
	switch algorithm {
	case "RS256", "PS256":
		key = must(rsa.GenerateKey(rand.Reader, 2048))
	case "ES256":
		key = must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	case "ES384":
		key = must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))
	default:
		_, key, _ = ed25519.GenerateKey(rand.Reader)
	}
	return jose.JSONWebKey{Key: key, KeyID: rand.Text(), Algorithm: algorithm, Use: "sig"}
}

func (i *issuer) sign(name string, claims []byte) string {
	key := i.keys[name]
	switch name {
	case "none":
		encode := base64.RawURLEncoding.EncodeToString
		return encode([]byte(`{"alg":"none"}`)) + "." + encode(claims) + "."
	case "confusion":
		key = i.keys["RS256"]
		public := must(x509.MarshalPKIXPublicKey(key.Public().Key))
		key.Key = pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})
		key.Algorithm = "HS256"
	case "swapped":
		key = i.keys["RS256"]
		key.Algorithm = "PS256"
	case "forged":
		key = newKey("ES256")
		key.KeyID = i.keys["ES256"].KeyID
	case "unknown":
		key = newKey("ES256")
	}
	signing := jose.SigningKey{Algorithm: jose.SignatureAlgorithm(key.Algorithm), Key: key.Key}
	options := new(jose.SignerOptions).WithType("JWT").WithHeader("kid", key.KeyID)
	return must(must(must(jose.NewSigner(signing, options)).Sign(claims)).CompactSerialize())
}

func (i *issuer) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	i.Lock()
	defer i.Unlock()
	switch request.URL.Path {
	case "/.well-known/openid-configuration":
		document := map[string]string{"issuer": i.url, "jwks_uri": i.url + "/keys"}
		response.Write(must(json.Marshal(document)))
	case "/keys":
		i.fetches++
		var set jose.JSONWebKeySet
		for _, key := range i.keys {
			set.Keys = append(set.Keys, key.Public())
		}
		response.Write(must(json.Marshal(set)))
	case "/fetches":
		fmt.Fprint(response, i.fetches)
	case "/rotate":
		i.keys["ES256"] = newKey("ES256")
	case "/sign":
		fmt.Fprint(response, i.sign(request.URL.Query().Get("key"), must(io.ReadAll(request.Body))))
	default:
		http.NotFound(response, request)
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: jose ADDRESS")
	}
	server := &issuer{url: "http://" + os.Args[1], keys: map[string]jose.JSONWebKey{}}
	for _, algorithm := range []string{"RS256", "PS256", "ES256", "ES384", "EdDSA"} {
		server.keys[algorithm] = newKey(algorithm)
	}
	log.Fatal(http.ListenAndServe(os.Args[1], server))
}
