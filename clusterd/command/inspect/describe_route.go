package inspect

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// formatUTC returns a time in RFC 3339; empty for the zero time.
func formatUTC(t time.Time) string {
	if t.IsZero() {
		return ""
	}

	return t.UTC().Format(time.RFC3339)
}

func (d *describer) printRoute(ctx context.Context, r *api.Route) error {
	d.printSection("Status", output.FormatFields(
		"url", r.Effective.URL(),
		"reason", string(r.Status.Reason),
		"message", r.Status.Message))

	for _, failure := range r.Status.ListFailures() {
		d.printSection("Failing requests", output.FormatFields(
			"app", failure.App,
			"failing since", formatUTC(failure.Since),
			"failure", failure.Message))
	}

	d.printCertificate(r.Status.Certificate)

	edges, err := d.client.RouteEdges(ctx, r.Meta.Namespace, r.Meta.Name, 0)
	if err != nil {
		return err
	}

	lines := output.FormatFields("serving", strings.Join(edges.Serving, ", "))
	for _, p := range slices.Concat(edges.Failing, edges.Pending) {
		lines = append(lines, output.FormatFields(p.Node, p.Message)...)
	}

	d.printSection("Edges", lines)

	return d.printDomains(ctx, r)
}

// printCertificate prints the certificate of a route or domain, which may be nil.
func (d *describer) printCertificate(cert *api.Certificate) {
	if cert == nil {
		return
	}

	title := "Certificate"
	if cert.Temporary {
		title = "Temporary certificate"
	}

	d.printSection(title, output.FormatFields(
		"issuer", cert.Issuer,
		"hosts", strings.Join(cert.Hosts, ", "),
		"sha256", cert.Fingerprint,
		"expires", formatUTC(cert.NotAfter),
		"renewal", formatUTC(cert.RenewAt)))
}
