// Package imageuse finds the apps, jobs and pods that need loaded images: those uploaded without a registry.
package imageuse

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Workloads are the objects that can need an image.
type Workloads struct {
	Apps []*api.App
	Jobs []*api.Job
	Pods []*api.Pod
}

// User is an object that needs an image.
type User struct {
	Ref       api.Ref // of a pod only if it has no app or job
	Reference string  // as the object has it, with the digest to which its tag was resolved
	Declared  string  // as the current spec of an app or job has it; empty for rollouts and pods
	Use       api.ImageUse
}

// Find returns the users of each image, without duplicates. An app or job needs its images also while it has no
// pods, and those of the generations to which it can go back.
func Find(images []*api.Image, w Workloads) map[*api.Image][]User {
	users := map[*api.Image][]User{}
	if len(images) == 0 {
		return users
	}

	seen := map[User]bool{}

	add := func(ref api.Ref, use api.ImageUse, references, declared map[string]string) {
		for _, container := range slices.Sorted(maps.Keys(references)) {
			user := User{Ref: ref, Reference: references[container], Declared: declared[container], Use: use}
			if seen[user] {
				continue
			}

			seen[user] = true

			// An image from a registry is not found. The dropped result is no error: it is about other tags.
			if image, _ := api.FindLoadedImage(images, ref.Namespace, user.Reference); image != nil {
				users[image] = append(users[image], user)
			}
		}
	}

	for _, app := range w.Apps {
		ref := api.Apps.Ref(app.Meta.Namespace, app.Meta.Name)
		add(ref, api.ImageInUse, app.Effective.Images(), app.Spec.Images())
		add(ref, api.ImageInHistory, ListRolloutImages(app.Status.Rollout), nil)

		for _, rollout := range app.Status.History {
			add(ref, api.ImageInHistory, ListRolloutImages(rollout), nil)
		}
	}

	for _, job := range w.Jobs {
		ref := api.Jobs.Ref(job.Meta.Namespace, job.Meta.Name)
		add(ref, api.ImageInUse, job.Effective.Images(), job.Spec.Images())

		for _, earlier := range job.Status.History {
			add(ref, api.ImageInHistory, ListRolloutImages(earlier), nil)
		}
	}

	for _, pod := range w.Pods {
		if !pod.Status.Phase.HasEnded() {
			add(api.WorkloadOf(pod), api.ImageInUse, pod.Spec.Images(), nil)
		}
	}

	return users
}

// ListRolloutImages returns the images of a rollout by container.
func ListRolloutImages(r api.Rollout) map[string]string {
	var spec struct {
		Init     []struct{ Name, Image string }
		Sidecars map[string]struct{ Image string }
	}

	// Skip the decoding if the spec cannot have further containers: this runs for the whole history at each write of an
	// app, and most apps have one container. A \u escape could hide one of the two keys.
	has := func(text string) bool { return bytes.Contains(r.Spec, []byte(text)) }
	if has(`init"`) || has(`sidecars"`) || has(`\u`) {
		_ = json.Unmarshal(r.Spec, &spec) // the API server has validated it
	}

	images := map[string]string{api.MainContainer: r.Image}
	for _, c := range spec.Init {
		images[c.Name] = c.Image
	}

	for name, c := range spec.Sidecars {
		images[name] = c.Image
	}

	for name, declared := range images {
		if digest := r.Images[declared]; digest != "" {
			images[name] = declared + "@" + digest
		}
	}

	return images
}

// ListRefs returns the objects of users, in their order and without duplicates.
func ListRefs(users []User) (refs []api.Ref) {
	seen := map[api.Ref]bool{}

	for _, user := range users {
		if !seen[user.Ref] {
			seen[user.Ref] = true
			refs = append(refs, user.Ref)
		}
	}

	return refs
}
