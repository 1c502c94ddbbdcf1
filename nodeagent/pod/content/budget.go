package content

import (
	"errors"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
)

// ErrTooLarge is the error of a pod that exceeds api.PodTemplate.FileBudget. Versions never change, so a retry cannot
// help.
var ErrTooLarge = errors.New("files too large")

// CheckBudget returns what the node writes for a pod with these values, and ErrTooLarge if that is too much.
func (v Values) CheckBudget(p *api.Pod) (api.FileUse, error) {
	footprints := map[string]api.Footprint{}
	for object, values := range v {
		footprints[object] = measureValues(values)
	}

	use := p.Spec.MeasureFiles(footprints)
	if use.Excess() > 0 {
		return use, fmt.Errorf("%w: %s", ErrTooLarge, use.DescribeExcess())
	}

	return use, nil
}

func measureValues(values map[string]Value) api.Footprint {
	sizes := map[string]int{}
	for key, v := range values {
		sizes[key] = len(v.Text) + len(v.Binary)
	}

	return api.NewFootprint(sizes)
}

// Disk returns the state of the disk for the files of pods. Nil: it is never full.
type Disk func() (diskspace.Usage, error)

// CheckRoom fails if writing so many bytes would use the reserve of the daemons.
func (d Disk) CheckRoom(bytes int64) error {
	// Every pod needs about this much for its logs and checkpoint. Without the exception, a team that fills the disk
	// would keep all pods with a password from starting.
	const negligible = 64 << 10

	if d == nil || bytes <= negligible {
		return nil
	}

	usage, err := d()
	if err != nil {
		return fmt.Errorf("measure the disk: %w", err)
	}

	usage.Free -= bytes
	if usage.IsLow() {
		return fmt.Errorf("the disk of the node is nearly full, and the files of the pod need %s: "+
			"delete unused images or volumes, or enlarge the disk", api.Size(bytes))
	}

	return nil
}
