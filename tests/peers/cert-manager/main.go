// cert-manager's controllers for Certificates, Gateways, and the CA and self-signed issuers. Its
// own programs are nested modules that have no released versions, so this one starts the
// controllers. There is no admission webhook and no leader election.
package main

import (
	"context"
	"flag"
	"log"
	"time"

	"github.com/cert-manager/cert-manager/pkg/controller"
	"github.com/cert-manager/cert-manager/pkg/logs"

	// These packages register their controllers and issuers.
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificate-shim/gateways"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/approver"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/ca"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/selfsigned"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/issuing"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/keymanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/readiness"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/requestmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/revisionmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/trigger"
	_ "github.com/cert-manager/cert-manager/pkg/controller/clusterissuers"
	_ "github.com/cert-manager/cert-manager/pkg/controller/issuers"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/ca"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/selfsigned"
)

// The number of workers of each controller, as in cert-manager's default configuration.
const workers = 5

func main() {
	// The values are cert-manager's defaults.
	options := controller.ContextOptions{
		IngressShimOptions: controller.IngressShimOptions{
			DefaultIssuerKind:  "Issuer",
			DefaultIssuerGroup: "cert-manager.io",
		},
		CertificateOptions: controller.CertificateOptions{
			CertificateRequestMinimumBackoffDuration: time.Hour,
			CertificateRequestMaximumBackoffDuration: 32 * time.Hour,
		},
	}
	flag.StringVar(&options.Kubeconfig, "kubeconfig", "", "the path of the kubeconfig")
	flag.StringVar(&options.ClusterResourceNamespace, "cluster-resource-namespace", "cert-manager",
		"the namespace of the Secrets of ClusterIssuers")
	flag.BoolVar(&options.EnableGatewayAPI, "enable-gateway-api", false,
		"create Certificates for annotated Gateways")
	flag.Parse()

	ctx := logs.NewContext(context.Background(), logs.Log)
	factory, err := controller.NewContextFactory(ctx, options)
	if err != nil {
		log.Fatalf("cannot connect to the cluster: %v", err)
	}
	shared, err := factory.Build()
	if err != nil {
		log.Fatalf("cannot create the clients: %v", err)
	}
	// Constructors add event handlers to the shared informers, which must start after all of them.
	controllers := map[string]controller.Interface{}
	for name, construct := range controller.Known() {
		if name == "gateway-shim" && !options.EnableGatewayAPI {
			continue
		}
		if controllers[name], err = construct(factory); err != nil {
			log.Fatalf("cannot create the controller %s: %v", name, err)
		}
	}
	shared.SharedInformerFactory.Start(ctx.Done())
	shared.KubeSharedInformerFactory.Start(ctx.Done())
	shared.GWShared.Start(ctx.Done())
	for name, each := range controllers {
		go func() { log.Fatalf("the controller %s exited: %v", name, each.Run(workers, ctx)) }()
	}
	log.Printf("started %d controllers", len(controllers))
	select {}
}
