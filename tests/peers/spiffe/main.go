// Command spiffe is an application that uses go-spiffe. It finds the Workload API through
// SPIFFE_ENDPOINT_SOCKET, and exits at its first error.
//
//	spiffe fetch DIRECTORY          writes svid.pem, key.pem and bundle.pem
//	spiffe serve ADDRESS CLIENT-ID  serves HTTPS to that client
//	spiffe call ADDRESS SERVER-ID   calls for ever, and prints each change of its certificate
//	spiffe bundle URL ROOTS [ID]    follows a bundle endpoint: https_spiffe with an ID, else https_web
package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/spiffebundle"
	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/federation"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
)

const (
	startTimeout = 20 * time.Second
	callInterval = 200 * time.Millisecond
)

func main() {
	log.SetFlags(0)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	switch args := os.Args[2:]; os.Args[1] {
	case "fetch":
		fetch(ctx, args[0])
	case "serve":
		serve(ctx, args[0], spiffeid.RequireFromString(args[1]))
	case "call":
		call(ctx, args[0], spiffeid.RequireFromString(args[1]))
	case "bundle":
		followBundle(args[0], args[1], args[2:])
	default:
		log.Fatalf("unknown command %s", os.Args[1])
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func fetch(ctx context.Context, directory string) {
	fetched := must(workloadapi.FetchX509Context(ctx))
	svid := fetched.DefaultSVID()
	chain, key, err := svid.Marshal()
	check(err)
	bundle := must(must(fetched.Bundles.GetX509BundleForTrustDomain(svid.ID.TrustDomain())).Marshal())
	for name, pem := range map[string][]byte{"svid.pem": chain, "key.pem": key, "bundle.pem": bundle} {
		check(os.WriteFile(filepath.Join(directory, name), pem, 0o600))
	}
	fmt.Println(svid.ID, svid.Certificates[0].Subject)
	for _, each := range fetched.Bundles.Bundles() {
		fmt.Println("bundle of", each.TrustDomain())
	}
}

// serve takes its roots from a BundleSource, which uses other RPCs than the X509Source.
func serve(ctx context.Context, address string, client spiffeid.ID) {
	svids, bundles := must(workloadapi.NewX509Source(ctx)), must(workloadapi.NewBundleSource(ctx))
	server := http.Server{
		Addr:      address,
		Handler:   http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}),
		TLSConfig: tlsconfig.MTLSServerConfig(svids, bundles, tlsconfig.AuthorizeID(client)),
	}
	check(server.ListenAndServeTLS("", ""))
}

func call(ctx context.Context, address string, server spiffeid.ID) {
	source := must(workloadapi.NewX509Source(ctx))
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		TLSClientConfig:   tlsconfig.MTLSClientConfig(source, source, tlsconfig.AuthorizeID(server)),
	}}
	for last := ""; ; time.Sleep(callInterval) {
		check(must(client.Get("https://" + address)).Body.Close())
		leaf := must(source.GetX509SVID()).Certificates[0]
		roots := must(source.GetX509BundleForTrustDomain(server.TrustDomain())).X509Authorities()
		if state := fmt.Sprintf("called with %x, trusting %s", leaf.SerialNumber, names(roots)); state != last {
			fmt.Println(state)
			last = state
		}
	}
}

func names(roots []*x509.Certificate) (names []string) {
	for _, root := range roots {
		names = append(names, root.Subject.CommonName)
	}
	return names
}

// bundleWatcher verifies the endpoint against the last bundle that it served.
type bundleWatcher struct{ trusted *x509bundle.Bundle }

func (w bundleWatcher) NextRefresh(hint time.Duration) time.Duration { return hint }

func (w bundleWatcher) OnError(err error) { log.Fatal(err) }

func (w bundleWatcher) OnUpdate(bundle *spiffebundle.Bundle) {
	if _, ok := bundle.SequenceNumber(); !ok {
		check(errors.New("the bundle has no sequence number"))
	}
	w.trusted.SetX509Authorities(bundle.X509Authorities())
	fmt.Println("the bundle has", names(bundle.X509Authorities()))
}

func followBundle(url, rootsFile string, endpointID []string) {
	domain := spiffeid.RequireTrustDomainFromString("mesh.test")
	trusted, pool := must(x509bundle.Load(domain, rootsFile)), x509.NewCertPool()
	pool.AppendCertsFromPEM(must(os.ReadFile(rootsFile)))
	profile := federation.WithWebPKIRoots(pool)
	if len(endpointID) > 0 {
		profile = federation.WithSPIFFEAuth(trusted, spiffeid.RequireFromString(endpointID[0]))
	}
	check(federation.WatchBundle(context.Background(), domain, url, bundleWatcher{trusted}, profile))
}
