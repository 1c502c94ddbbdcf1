package importer

import (
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// bindRequests turns the HTTP checks of a container into TCP checks if they have a secret, because the path
// and the headers of a check cannot refer to one.
func (b *binder) bindRequests(health *api.Health) {
	if health == nil {
		return
	}

	if b.rejectRequest(health.HTTP, health.Headers) {
		health.HTTP = ""
		health.HTTPS = nil
		health.Headers = nil
		health.TCP = new(true)
	}

	for _, check := range []*api.Check{health.Start, health.Ready, health.Live} {
		if check != nil && b.rejectRequest(check.HTTP, check.Headers) {
			check.HTTP = ""
			check.HTTPS = nil
			check.Headers = nil
			check.TCP = new(true)
		}
	}
}

// rejectRequest adds a finding and returns true if the request of a check has a secret.
func (b *binder) rejectRequest(path string, headers map[string]string) bool {
	isSecret := func(name, text string) bool {
		return IsSecretValue(name, text) || ContainsSecret(text) || b.repetitions.Replace(text) != text
	}

	hasSecret := isSecret("", path)
	for name, value := range headers {
		hasSecret = hasSecret || isSecret(name, value)
	}

	if hasSecret {
		b.result.Report(b.result.locate(b.owner, "health"), "an HTTP check is a TCP check, because a header or its "+
			"path looks like a secret: set http and headers if it is none, or use exec with a variable from secrets")
	}

	return hasSecret
}
