package provider

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/provider"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	writeorigin "github.com/clusterd/terraform-provider-clusterd/internal/api/origin"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
)

// connect creates the client. It logs in if it has an ID token, and warns of a passive cluster.
func (c *cluster) connect(ctx context.Context, s settings, userAgent string, resp *provider.ConfigureResponse) {
	given := credentials.Settings{
		Cluster:       s.Cluster.ValueString(),
		Address:       s.Address.ValueString(),
		Token:         s.Token.ValueString(),
		Login:         s.Login.ValueString(),
		CACertificate: s.CACertificate.ValueString(),
		CAFile:        s.CAFile.ValueString(),
	}

	// Objects that this run creates record which Terraform state and which provider block they come from.
	c.claimedFrom = c.location + "." + identifyBlock(s)

	conn, err := credentials.Resolve(given, client.Config{
		UserAgent: userAgent,
		Origin:    writeorigin.Detect(os.Getenv, readSelectedWorkspace()),
		Location:  c.claimedFrom,
	})
	if err == nil {
		c.ca = conn.CA
		c.client, err = client.New(conn.Config)
	}

	if err != nil {
		addSettingError(err, &resp.Diagnostics)
		return
	}

	c.name = cmp.Or(conn.Name, conn.Config.DevCluster)
	c.address = c.client.Address()

	// With these variables, the user declares a cluster or a Terraform state lost, in order to rebuild it.
	c.lostID = os.Getenv(envLostCluster)
	c.lostStates = os.Getenv(envLostState)

	c.accepted = strings.Fields(strings.ReplaceAll(os.Getenv(envAcceptEffects), ",", " "))

	// Report a refused login once, and not for each resource. After other errors, the next request tries again.
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()

	if _, err := c.client.Token(ctx); err != nil && !api.IsTransient(err) {
		resp.Diagnostics.AddAttributeError(path.Root("login"), "Cannot log in", toSentence(err.Error()))
		return
	}

	c.warnIfPassive(ctx, &resp.Diagnostics)
}

// passiveTimeout is short, because the same apply may have yet to create the cluster.
const passiveTimeout = 2 * time.Second

// warnIfPassive warns if the cluster was restored from a snapshot and not activated yet. It does so once in each plan,
// also in one without changes. It ignores a cluster that does not answer, because the resources report that.
func (c *cluster) warnIfPassive(ctx context.Context, diags *diag.Diagnostics) {
	ctx, cancel := context.WithTimeout(ctx, passiveTimeout)
	defer cancel()

	if identity, err := c.identify(ctx); err == nil && identity.Passive {
		diags.AddWarning("The cluster is passive", api.PassiveWarning)
	}
}

// addSettingError adds an error at the attribute that it is about. Errors without one are about the address.
func addSettingError(err error, diags *diag.Diagnostics) {
	setting := credentials.SettingAddress
	if e, ok := errors.AsType[*credentials.Error](err); ok {
		setting = e.Setting
	}

	summary := "Invalid " + string(setting)
	detail := toSentence(err.Error())

	switch {
	case errors.Is(err, credentials.ErrNoAddress):
		summary = "Missing cluster address"
		detail = "Set address in the provider block, or the environment variable CLUSTERD_ADDR, " +
			"to https://host:port of a server, or run clusterd login. For a local cluster, clusterd dev env prints it."
	case errors.Is(err, credentials.ErrNoToken):
		summary = "Missing token"
		detail = "Run clusterd login, or set login or token in the provider block, or the environment variable " +
			"CLUSTERD_TOKEN. For a local cluster, clusterd dev env prints it."
	case api.Is(err, api.Denied): // client.DevClusterGone
		summary = "The local cluster is not running"
	case setting == credentials.SettingAddress:
		summary = "Invalid cluster address"
	case setting == credentials.SettingCACertificate, setting == credentials.SettingCAFile:
		summary = "Invalid CA certificate"
	case setting == credentials.SettingToken, setting == credentials.SettingLogin:
		summary = "Cannot log in"
	}

	diags.AddAttributeError(path.Root(string(setting)), summary, detail)
}
