package provider

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A plan fails if it brings back an image that a user has undone: a pipeline reads no warnings, and its next apply
// would release the bad version again. See decision 114.

// addUndoneImage adds the cluster's warning about an undone image as an error, unless the user insists on the image.
// previous is the object of the prior state, which is empty for a new resource.
func (r *kindResource[O]) addUndoneImage(
	ctx context.Context, diags *diag.Diagnostics, w api.PlanWarning, planned, previous O,
) {
	image := findImage(planned, w.Path)

	// Without a refresh, the state still has the undone image. Apply does not write an image that the plan leaves as it
	// is, see mergeDeployedImages.
	if image == findImage(previous, w.Path) && planned.Ref() == previous.Ref() {
		return
	}

	at := toVisiblePath(r.toAttributePath(w.Path))

	// The user accepts an image, and not an object, so that one value covers all apps and jobs of a release.
	accepted := api.Images.Ref("", image)

	switch {
	case r.cluster.isAccepted(accepted):
		diags.AddAttributeWarning(at, w.Summary, w.Message)
	case !isDestroyCommand(readTerraformArgs(ctx)):
		diags.AddAttributeError(at, w.Summary, w.Message+" Declare a repaired image, or the one that runs now. "+
			"Otherwise the apply would release the undone one again.\n\n"+r.cluster.describeAcceptance(accepted))
	}
}

// findImage returns the image of an app or job at a field such as spec.image, or "".
func findImage(o api.Any, field string) string {
	for _, image := range getPodTemplate(o.GetSpec()).ImagePaths() {
		if "spec."+image.Path == field {
			return image.Reference
		}
	}

	return ""
}

// isDestroyCommand reports whether Terraform's arguments ask for a destroy. That begins with an ordinary plan, which is
// never applied, and whose errors stop it all the same. The plugin protocol does not tell the two plans apart.
func isDestroyCommand(args []string) bool {
	command := slices.IndexFunc(args, func(arg string) bool { return !strings.HasPrefix(arg, "-") })
	isFlag := func(arg string) bool {
		return slices.Contains([]string{"-destroy", "--destroy"}, strings.TrimSuffix(arg, "=true"))
	}

	return slices.ContainsFunc(args, isFlag) || (command >= 0 && args[command] == "destroy")
}

// readTerraformArgs returns the arguments of the process that has started the provider, or none if they are unknown.
func readTerraformArgs(ctx context.Context) []string {
	if raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", os.Getppid())); err == nil {
		return strings.Split(string(raw), "\x00")[1:]
	}

	// Only Linux has /proc.
	line, _ := exec.CommandContext(ctx, "ps", "-o", "args=", "-p", fmt.Sprint(os.Getppid())).Output()
	_, args, _ := strings.Cut(string(line), " ")

	return strings.Fields(args)
}
