package pod

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const (
	// fillReportInterval limits the reports of a copy's progress, because each is written to the pod's status.
	fillReportInterval = 2 * time.Second
	maxFillBackoff     = 30 * time.Second
)

// errNoMounts is the result of a copy that began while the pod had no sandbox.
var errNoMounts = errors.New("the pod has no mounts")

// filler is the goroutine that copies files of images into the pod's volumes.
type filler struct {
	stop func() // ends the goroutine, and waits for that; nil before the first copy
	err  error  // of the last copy
}

// fillVolumes copies the files of all mounts with from_image in the background.
func (w *worker) fillVolumes(ctx context.Context) {
	// A pod with a refused setting has no sandbox, and so no place for the files. The copy must still count as done, so
	// that the plan goes on to createContainer, which reports the setting.
	if w.refusedSetting != nil {
		w.finishFill(errNoMounts)
		return
	}

	copyCtx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})

	w.observed.Fill = plan.FillState{Running: true}
	w.filler.stop = func() {
		cancel()
		<-ended
	}

	pod := w.pod

	names := map[string]string{} // of the images in the runtime
	for _, c := range pod.Spec.ListImageCopies() {
		names[c.Image] = w.findImageName(c.Image)
	}

	w.async.Go(func() {
		defer close(ended)
		defer cancel()

		var err error

		for _, c := range pod.Spec.ListImageCopies() {
			if err = w.fillWithRetries(copyCtx, &pod, c, names[c.Image]); err != nil {
				break
			}
		}

		w.enqueue(func() { w.finishFill(err) })
	})
}

func (w *worker) finishFill(err error) {
	w.observed.Fill = plan.FillState{Done: true}
	w.filler.err = err
	w.wake.Notify()
}

// fillWithRetries repeats a copy until it succeeds, or fails in a way that a retry cannot fix. It runs outside the
// worker's goroutine, so it changes the worker's state only through enqueue.
func (w *worker) fillWithRetries(ctx context.Context, p *api.Pod, c api.ImageCopy, image string) error {
	delay := wait.Backoff{Min: time.Second, Max: maxFillBackoff}
	activity := fmt.Sprintf("copying %s from the image to volume %s", c.Target, c.Mount.Volume)

	report := func(message string, isFailing bool) {
		w.enqueue(func() { w.observed.Fill = plan.FillState{Running: true, Message: message, IsFailing: isFailing} })
	}

	reportedAt := time.Now()
	order := runtime.FileCopy{ID: p.Meta.UID + ".files", Image: image, Dir: c.Target}
	order.Progress = func(copied runtime.DiskUsage) {
		if time.Since(reportedAt) >= fillReportInterval {
			reportedAt = time.Now()
			report(fmt.Sprintf("%s: %s in %d files", activity, human.Size(copied.Bytes), copied.Files), false)
		}
	}

	report(activity, false)

	for {
		isOccupied, err := w.cfg.Storage.Fill(ctx, p, c, func(dir string) error {
			order.Into = dir
			return w.cfg.Runtime.CopyFiles(ctx, order)
		})

		switch {
		case isOccupied:
			w.reportNotCopied(c, "volume "+c.Mount.Volume+" has files there")
			return nil
		case errors.Is(err, runtime.ErrNoDirectory): // as in Docker; the image of another writer may have it
			w.reportNotCopied(c, "the image has no such directory")
			return nil
		// A retry cannot help if the copy is impossible as declared, or the image is gone. See handleFillError.
		case err == nil || errors.Is(err, runtime.ErrCannotStart) || errors.Is(err, runtime.ErrNotFound):
			return err
		}

		report(fmt.Sprintf("%s failed, and is retried: %v", activity, err), true)

		if err := delay.Sleep(ctx); err != nil {
			return err
		}
	}
}

// reportNotCopied adds an event with the cause for which a directory gets no files. Any goroutine may call it.
func (w *worker) reportNotCopied(c api.ImageCopy, cause string) {
	event := api.NewEvent("agent", api.ReasonSkipped, "%s is not copied from the image: %s", c.Target, cause)

	w.enqueue(func() { w.earlyEvents = append(w.earlyEvents, event) })
}

// handleFillError is called instead of creating a container if the copy has failed. The next attempt copies again.
func (w *worker) handleFillError(s plan.Step) {
	w.observed.Fill = plan.FillState{}

	switch err := w.filler.err; {
	case errors.Is(err, runtime.ErrNotFound): // the image was removed meanwhile
		for _, c := range w.pod.Spec.ListImageCopies() {
			delete(w.observed.Images, c.Image)
		}
	case errors.Is(err, runtime.ErrCannotStart):
		w.setStartError(s, err)
	}
}
