package client

import (
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Versions returns the versions of this program, and of the server that has answered last.
func (c *Client) Versions() api.Versions {
	program, _, _ := strings.Cut(c.userAgent, " ")
	return api.Versions{Program: program, Server: c.servers.getVersion()}
}

// explainUnknownFields adds the way out to the errors about fields that the server does not know. This program has
// encoded them, so they are no typos.
func (c *Client) explainUnknownFields(errs []api.FieldError) {
	versions := c.Versions()

	for i, f := range errs {
		if f.Reason == api.ReasonUnknownField && versions.Program != "" {
			errs[i].Message = fmt.Sprintf(
				"unknown field: the server has version %s, and does not know this field of %s: "+
					"upgrade the servers first",
				versions.Server,
				strings.Replace(versions.Program, "/", " ", 1),
			)
		}
	}
}
