// Package login has the commands that log in to clusters and keep them under names.
package login

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
)

type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	c := commands{env}
	return cli.InGroup(cli.GroupConnect, c.newLoginCommand(), c.newLogoutCommand(), c.newClusterCommand())
}

func (c commands) newLogoutCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "logout",
		Short: "Revoke and forget the token of a named cluster",
		Long: `Revoke the token of a login, and remove it from this machine. A token from --token-stdin
is only removed. The cluster keeps its name, address and CA for the next login.`,
		Example: `  clusterd logout
  clusterd logout --cluster prod`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			name, stored, err := c.Cluster.Settings().FindCluster()
			if err != nil {
				return err
			}

			if stored.Token == "" {
				fmt.Fprintln(c.Err, "not logged in to", cmp.Or(name, stored.Address))
				return nil
			}

			return c.logOut(cmd.Context(), name, stored)
		},
	}
}

// logOut revokes and removes a token. It keeps one that it cannot revoke, so that the user can try again.
func (c commands) logOut(ctx context.Context, name string, stored credentials.Cluster) error {
	if err := c.revoke(ctx, name, stored); err != nil {
		return fmt.Errorf(
			"the token is still valid; to remove it anyway, run clusterd cluster forget %s: %w",
			name,
			err,
		)
	}

	err := credentials.Update(func(f *credentials.File) error {
		// Another login may have stored a new token meanwhile.
		if now := f.Clusters[name]; now.Token == stored.Token {
			f.Clusters[name] = credentials.Cluster{
				Address:       now.Address,
				CACertificate: now.CACertificate,
				Login:         now.Login,
			}
		}

		return nil
	})
	if err != nil {
		return err
	}

	fmt.Fprintln(c.Out, "logged out of", name)

	return nil
}

// revoke ends the token of a named cluster if it is from a login.
func (c commands) revoke(ctx context.Context, name string, stored credentials.Cluster) error {
	// A token from --token-stdin may be in use elsewhere.
	if stored.Login == "" || stored.Token == "" {
		return nil
	}

	conn, err := credentials.Settings{Cluster: name}.Connect(stored, c.Cluster.BaseConfig())
	if err != nil {
		return err
	}

	cl, err := client.New(conn.Config)
	if err != nil {
		return err
	}
	defer cl.Close()

	return cl.Logout(ctx, stored.Token)
}

func (c commands) newClusterCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "cluster", Short: "List and select the clusters of clusterd login"}
	cmd.AddCommand(
		c.WithOutput(&cobra.Command{
			Use:     "list",
			Short:   "List the named clusters",
			Example: "  clusterd cluster list",
			Args:    cobra.NoArgs,
			RunE:    func(*cobra.Command, []string) error { return c.listClusters() },
		}),
		&cobra.Command{
			Use:               "use <name>",
			Short:             "Select the cluster for commands and Terraform configurations that name none",
			Example:           "  clusterd cluster use prod",
			Args:              cobra.ExactArgs(1),
			ValidArgsFunction: cli.CompleteCluster,
			RunE:              func(_ *cobra.Command, args []string) error { return c.useCluster(args[0]) },
		},
		&cobra.Command{
			Use:               "forget <name>",
			Short:             "Remove a named cluster from this machine, without revoking its token",
			Example:           "  clusterd cluster forget staging",
			Args:              cobra.ExactArgs(1),
			ValidArgsFunction: cli.CompleteCluster,
			RunE:              func(_ *cobra.Command, args []string) error { return c.forgetCluster(args[0]) },
		},
	)

	return cmd
}

// namedCluster is an item of cluster list. Unlike credentials.Cluster, it has no token.
type namedCluster struct {
	Name      string    `json:"name"`
	Selected  bool      `json:"selected"`
	Address   string    `json:"address"`
	User      string    `json:"user,omitempty"`
	HasToken  bool      `json:"has_token"`
	ExpiresAt time.Time `json:"expires_at,omitzero"`
}

func (c commands) listClusters() error {
	file, err := credentials.Load()
	if err != nil {
		return err
	}

	selected, _, _ := c.Cluster.Settings().FindCluster() // none is marked after an error

	if c.IsJSON() {
		var items []namedCluster

		for _, name := range file.Names() {
			stored := file.Clusters[name]
			items = append(items, namedCluster{
				Name:      name,
				Selected:  name == selected,
				Address:   stored.Address,
				User:      stored.User,
				HasToken:  stored.Token != "",
				ExpiresAt: stored.ExpiresAt,
			})
		}

		return c.PrintJSON(output.NewList(items))
	}

	if len(file.Clusters) == 0 {
		fmt.Fprintln(c.Err, "no named clusters: add one with clusterd login https://host:port")
		return nil
	}

	table := output.Table{Header: []string{"NAME", "SELECTED", "ADDRESS", "USER", "EXPIRES"}}

	for _, name := range file.Names() {
		mark := "-"
		if name == selected {
			mark = "yes"
		}

		stored := file.Clusters[name]
		table.AddRow(name, mark, stored.Address, cmp.Or(stored.User, "-"), formatEnd(stored))
	}

	return table.Print(output.EscapeControls(c.Out))
}

// formatEnd returns when the token of a cluster ends.
func formatEnd(stored credentials.Cluster) string {
	switch {
	case stored.Token == "":
		return "logged out"
	case stored.ExpiresAt.IsZero():
		return "never"
	case time.Now().After(stored.ExpiresAt):
		return "expired"
	}

	return stored.ExpiresAt.UTC().Format(time.RFC3339)
}

func (c commands) useCluster(name string) error {
	err := credentials.Update(func(f *credentials.File) error {
		// Get only checks that the name exists. After an error, Update discards the change.
		_, err := f.Get(name)
		f.Current = name

		return err
	})
	if err != nil {
		return err
	}

	fmt.Fprintln(c.Out, "selected", name)
	c.WarnIfLoginIsOverridden()

	return nil
}

func (c commands) forgetCluster(name string) error {
	err := credentials.Update(func(f *credentials.File) error {
		// Get only checks that the name exists. After an error, Update discards the change.
		_, err := f.Get(name)
		delete(f.Clusters, name)

		if f.Current == name {
			f.Current = ""
		}

		return err
	})
	if err != nil {
		return err
	}

	fmt.Fprintln(c.Out, "forgot", name)

	return nil
}
