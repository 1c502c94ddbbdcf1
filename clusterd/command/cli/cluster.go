package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Cluster is the cluster and the namespace that a command works on. Flags take
// precedence over environment variables, and these over the named clusters, which clusterd login has saved.
type Cluster struct {
	// Socket is the path of a server's local admin socket, which needs no token.
	Socket string
	// Dial replaces the network in tests.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	settings  credentials.Settings // the token has no flag, because others can read the arguments of a process
	namespace string
	onWait    func(server string, last error) // called when a request has waited a few seconds for a server
	onStale   func(*api.Stale)                // nil: stale reads are not allowed

	mu   sync.Mutex
	conn *credentials.Connection // all clients of a command share its login
}

// RegisterFlags adds the connection flags to cmd and all commands below it.
func (c *Cluster) RegisterFlags(cmd *cobra.Command) {
	f := cmd.PersistentFlags()
	f.StringVar(&c.settings.Cluster, "cluster", "", "name of a cluster of clusterd login (CLUSTERD_CLUSTER)")
	f.StringVar(&c.settings.Address, "addr", "",
		"address of the API as https://host:port or ssh://user@host; separate several with commas (CLUSTERD_ADDR)")
	f.StringVar(&c.Socket, "socket", "",
		"admin.sock in the data directory of a local server; replaces address and token, needs root")
	f.StringVar(&c.settings.CAFile, "cacert", "", "file with the cluster's CA certificate (CLUSTERD_CACERT)")
	f.StringVarP(&c.namespace, "namespace", "n", "",
		"namespace of the objects (CLUSTERD_NAMESPACE, or else \"default\")")
	_ = cmd.RegisterFlagCompletionFunc("cluster", CompleteCluster) // fails only for a flag that does not exist
}

// CompleteCluster completes the names of clusters.
func CompleteCluster(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	file, err := credentials.Load()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	return file.Names(), cobra.ShellCompDirectiveNoFileComp
}

// Namespace returns the namespace to work in.
func (c *Cluster) Namespace() string {
	return cmp.Or(c.namespace, os.Getenv("CLUSTERD_NAMESPACE"), api.DefaultNamespace)
}

// NamespaceFlag returns the value of --namespace; empty if it is not set.
func (c *Cluster) NamespaceFlag() string { return c.namespace }

// Settings returns the flags that select a cluster.
func (c *Cluster) Settings() credentials.Settings { return c.settings }

// HasAddress reports whether the user has selected a cluster.
func (c *Cluster) HasAddress() bool {
	_, _, err := c.settings.FindCluster()
	return !errors.Is(err, credentials.ErrNoAddress)
}

// BaseConfig returns what all clients of this program have in common.
func (c *Cluster) BaseConfig() client.Config {
	return client.Config{UserAgent: daemon.UserAgent("clusterd"), Dial: c.Dial, Waiting: c.onWait}
}

// connect returns the selected cluster with the user's credentials.
func (c *Cluster) connect() (*credentials.Connection, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.conn != nil {
		return c.conn, nil
	}

	conn, err := credentials.Resolve(c.settings, c.BaseConfig())
	if err != nil {
		return nil, Usage(nameCASetting(err))
	}

	// A login supplies its tokens through Tokens. Without one, the user has set Token, which may be mistyped.
	if conn.Config.Tokens == nil {
		if _, err := pki.ParseUserToken(conn.Config.Token); err != nil {
			return nil, Usagef("%s: %w", credentials.EnvToken, err)
		}
	}

	c.conn = conn

	return conn, nil
}

// nameCASetting adds the name of its variable to an error about the CA.
func nameCASetting(err error) error {
	e, ok := errors.AsType[*credentials.Error](err)

	isAboutCA := ok && (e.Setting == credentials.SettingCAFile || e.Setting == credentials.SettingCACertificate)
	// Denied means that a cluster of clusterd dev is not running (client.DevClusterGone). That error has its own
	// advice.
	if !isAboutCA || api.Is(err, api.Denied) {
		return err
	}

	return fmt.Errorf("%s: %w", credentials.EnvCA, err)
}

// CACert returns the cluster's CA certificate in PEM; empty if none is set.
func (c *Cluster) CACert() ([]byte, error) {
	if c.Socket != "" { // the saved login may belong to another cluster than the socket
		ca, err := c.settings.ReadCA()
		return ca, nameCASetting(err)
	}

	conn, err := c.connect()
	if err != nil {
		return nil, err
	}

	return conn.CA, nil
}

// logoutTimeout is how long a command that has logged in by itself waits at its end to revoke its token.
const logoutTimeout = 3 * time.Second

func (c *Cluster) close() {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.conn != nil {
		ctx, cancel := context.WithTimeout(context.Background(), logoutTimeout)
		defer cancel()

		c.conn.Close(ctx)
	}
}

// NewClient returns a client of the cluster. It connects with the first request.
func (c *Cluster) NewClient() (*client.Client, error) {
	cl, err := c.newConsistentClient()
	if err != nil || c.onStale == nil {
		return cl, err
	}

	return cl.WithStaleReads(c.onStale), nil
}

func (c *Cluster) newConsistentClient() (*client.Client, error) {
	if c.Socket != "" {
		return client.New(client.Config{Socket: c.Socket, UserAgent: daemon.UserAgent("clusterd"), Waiting: c.onWait})
	}

	conn, err := c.connect()
	if err != nil {
		return nil, err
	}

	cl, err := client.New(conn.Config)

	return cl, Usage(err)
}

// ListAll returns all objects of a kind, or those in the command's namespace if the
// kind is namespaced.
func ListAll[O api.Any](ctx context.Context, c *Cluster, k *api.Kind[O]) ([]O, error) {
	cl, err := c.NewClient()
	if err != nil {
		return nil, err
	}
	defer cl.Close()

	namespace := ""
	if k.Scope == api.Namespaced {
		namespace = c.Namespace()
	}

	items, _, err := client.Of(cl, k).List(ctx, namespace, nil)

	return items, err
}
