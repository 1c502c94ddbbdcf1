package workload

import (
	"context"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newRouteCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "route", Short: "Work with the certificates of routes"}
	cmd.AddCommand(c.newRouteCACommand(), c.newRouteRetryCommand())

	return cmd
}

func (c commands) newRouteCACommand() *cobra.Command {
	return &cobra.Command{
		Use:     "ca",
		Short:   "Print the certificate authority of routes with the issuer cluster",
		Example: `  clusterd route ca > route-ca.crt`,
		Args:    cobra.NoArgs,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
			var ca api.RouteCA
			if err := cl.Call(ctx, http.MethodGet, api.RouteCAPath, nil, nil, &ca); err != nil {
				return err
			}

			_, err := fmt.Fprint(c.Out, ca.Certificate)

			return err
		}),
	}
}

func (c commands) newRouteRetryCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "retry <route>",
		Short: "Repeat a failed ACME order now",
		Long: `Repeat a failed ACME order without waiting for the backoff. Rate limits of the authority
still apply. If the route has its certificate, ask the authority whether to renew it early.`,
		Example:           `  clusterd route retry shop`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Routes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			_, name, err := c.FindObject(ctx, args, api.Routes)
			if err != nil {
				return err
			}

			route := &api.Route{Meta: api.Meta{Namespace: c.Cluster.Namespace(), Name: name}}
			route.Status.Intent.Retry = api.Now()
			if _, err := client.Of(cl, api.Routes).PutPart(ctx, route, "intent"); err != nil {
				return err
			}

			_, err = fmt.Fprintf(c.Out, "Retry requested. To see the result: clusterd why route/%s -n %s\n",
				name, route.Meta.Namespace)

			return err
		}),
	}
}
