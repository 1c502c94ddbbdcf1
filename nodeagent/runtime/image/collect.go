package image

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// If the used share of the disk exceeds maxDiskUsage, images are removed until it is down
// to targetDiskUsage.
const (
	diskCheckInterval = time.Minute
	maxDiskUsage      = 0.85
	targetDiskUsage   = 0.75
	// minUnusedTime protects images that were just pulled for a pod that has not started yet.
	minUnusedTime = 2 * time.Minute
)

// Run keeps the loaded images up to date, and removes others while the disk is too full, until ctx ends. Loaded images
// are those that users have uploaded with clusterd image load, instead of to a registry.
func (s *Store) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	if s.cfg.Cluster != nil {
		wg.Go(func() { s.followLoaded(ctx) })
	}

	if s.cfg.Disk == nil {
		<-ctx.Done()
		return nil
	}

	for wait.Sleep(ctx, diskCheckInterval) == nil {
		if err := s.Collect(ctx); err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("removing unused images failed", "error", err)
		}
	}

	return nil
}

// Collect removes unused images if the disk is too full.
func (s *Store) Collect(ctx context.Context) error {
	used, size, err := s.cfg.Disk()
	if err != nil {
		return fmt.Errorf("read disk usage: %w", err)
	}

	if float64(used) <= maxDiskUsage*float64(size) {
		return nil
	}

	all, err := s.rt.Images(ctx)
	if err != nil {
		return err
	}

	inUse := s.inUse(ctx)
	excess := used - int64(targetDiskUsage*float64(size))

	s.mu.Lock()
	now := time.Now()

	// A loaded image is in no registry, so it could not be pulled again (decision 107). IsNameOnNodes recognizes such
	// an image. It may go only if it is spare: nothing needs it, or the cluster counts on other copies.
	all = slices.DeleteFunc(all, func(img runtime.Image) bool {
		return api.IsNameOnNodes(img.Reference) && !s.isSpare(img.Reference, now)
	})
	p := planCollect(all, s.records, inUse, excess, now)
	s.mu.Unlock()

	if len(p.remove) == 0 {
		s.cfg.Log.Error("disk nearly full and no image can be removed", "used_mib", used>>20, "size_mib", size>>20)
		return nil
	}

	return s.removeImages(ctx, p.remove)
}

func (s *Store) removeImages(ctx context.Context, unused []runtime.Image) error {
	for _, img := range unused {
		if err := s.rt.RemoveImage(ctx, img.Reference); err != nil {
			return err
		}

		s.removeRecord(img.Reference)
		s.wake.Notify() // the cluster learns of a missing copy
		s.cfg.Log.Info("removed an unused image because the disk is nearly full",
			"image", img.Reference, "size_mib", img.Size>>20)
	}

	return nil
}

// collectPlan has the images to remove.
type collectPlan struct{ remove []runtime.Image }

func (p collectPlan) String() string {
	var b strings.Builder
	for _, img := range p.remove {
		fmt.Fprintf(&b, "- %s %s\n", img.Reference, human.Size(img.Size))
	}

	return b.String()
}

// planCollect chooses images to free a number of bytes, those that were unused for
// longest first. It skips images that a pod needs, or that were used within
// minUnusedTime. Loaded images have no time of use, so they go first.
func planCollect(all []runtime.Image, known records, inUse map[string]bool, free int64, now time.Time) collectPlan {
	all = slices.Clone(all)
	slices.SortFunc(all, func(a, b runtime.Image) int {
		byLastUse := known[a.Reference].UsedAt.Compare(known[b.Reference].UsedAt)
		return cmp.Or(byLastUse, strings.Compare(a.Reference, b.Reference))
	})

	var p collectPlan

	for _, img := range all {
		if free <= 0 {
			return p
		}

		r, isKnown := known[img.Reference]

		// The runtime may be that of the machine, and have images of other programs.
		isOurs := isKnown || api.IsNameOnNodes(img.Reference)

		if inUse[img.Digest] || !isOurs || clock.Since(r.UsedAt, now) < minUnusedTime {
			continue
		}

		p.remove = append(p.remove, img)
		free -= img.Size
	}

	return p
}
