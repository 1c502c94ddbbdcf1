//go:build linux

package command

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/setup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/supervisor"
)

func newRuntimeCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "runtime", Short: "Prepare a container runtime of this machine for nodeagent"}
	cmd.AddCommand(newRuntimeSetupCommand())

	return cmd
}

// runtimeSetup has the flags of nodeagent runtime setup.
type runtimeSetup struct {
	cfg supervisor.Config

	product     string
	etcDir      string
	hasSystemd  bool
	shouldWrite bool
}

func newRuntimeSetupCommand() *cobra.Command {
	var s runtimeSetup

	cmd := &cobra.Command{
		Use:   "setup",
		Short: "Show the settings that the container runtime needs, and write them with --write",
		Long: `Show the settings that the container runtime needs, and write them with --write. The command
takes the settings of nodeagent run. Only --runtime cri needs any.

CRI-O gets files of its own. The settings of containerd are merged into its config.toml, and
the previous file is kept beside it. The command restarts nothing.`,
		Example: `  nodeagent runtime setup --config /etc/clusterd/nodeagent.hcl
  nodeagent runtime setup --runtime cri --product crio --write`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return s.run(cmd.OutOrStdout()) },
	}
	registerFlags(cmd, &s.cfg)

	_, err := os.Stat("/run/systemd/system")
	runsSystemd := err == nil

	f := cmd.Flags()
	f.BoolVar(&s.shouldWrite, "write", false, "write the files")
	f.StringVar(&s.product, "product", "", "CRI runtime: containerd or crio (default: by the name of its socket)")
	f.StringVar(&s.etcDir, "etc-dir", "/etc", "directory with the settings of the machine")
	f.BoolVar(&s.hasSystemd, "systemd-cgroups", runsSystemd, "let systemd create the cgroups of containers")

	return cmd
}

func (s *runtimeSetup) run(out io.Writer) error {
	if err := completeConfig(&s.cfg.Config); err != nil {
		return err
	}

	if kind := s.cfg.Runtime.Kind; kind != choice.CRI {
		fmt.Fprintf(out, "The runtime %s needs no settings. Only cri does: "+
			"add --runtime cri, or --config with a file that has it.\n", kind)

		return nil
	}

	if err := cri.CheckNoKubelet(); err != nil { // its pods would lose their network
		return err
	}

	product, err := s.findProduct()
	if err != nil {
		return err
	}

	plan, err := s.newPlan(product)
	if err != nil {
		return err
	}

	fmt.Fprint(out, plan)

	restart := "systemctl restart " + string(product) + " nodeagent"

	switch {
	case len(plan) == 0:
		fmt.Fprintln(out, "The files are up to date. If the runtime does not use them yet: "+restart)
	case !s.shouldWrite:
		fmt.Fprintln(out, "Nothing was changed. To write the files, add --write.")
	default:
		if err := plan.Write(); err != nil {
			return err
		}

		fmt.Fprintln(out, "The files are written. To use them: "+restart)
	}

	return nil
}

func (s *runtimeSetup) newPlan(product cri.Product) (setup.Plan, error) {
	etcDir, err := filepath.Abs(s.etcDir)
	if err != nil {
		return nil, fmt.Errorf("--etc-dir: %w", err)
	}

	return setup.NewPlan(product, cri.Setup{
		ProgramDir: filepath.Dir(s.cfg.Shim),
		RunDir:     s.cfg.CRIRunDir(),
		HasSystemd: s.hasSystemd,
		EtcDir:     etcDir,
	})
}

// findProduct returns the value of --product, or else the product after which the socket is named.
func (s *runtimeSetup) findProduct() (cri.Product, error) {
	product := cri.Product(s.product)

	if product == "" {
		found, _ := s.cfg.Runtime.Find("/") // the runtime need not run yet
		product = cri.Product(strings.TrimSuffix(filepath.Base(found.Address), ".sock"))
	}

	switch {
	case product == cri.Containerd || product == cri.CRIO:
		return product, nil
	case s.product == "":
		return "", errors.New("found no socket with the name containerd.sock or crio.sock: " +
			"add --product containerd or --product crio")
	}

	return "", fmt.Errorf("--product must be containerd or crio, got %q", s.product)
}
