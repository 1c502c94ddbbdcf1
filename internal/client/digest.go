package client

import (
	"context"
	"maps"
	"net/url"
	"slices"
)

// WithDigests returns a client whose writes and plans of an app or job use these digests, given by image
// reference, wherever the tags point now. Its writes may bring back the accepted undone images, such as image/shop:1.5.
func (k *Editor[O]) WithDigests(digests map[string]string, accepted ...string) *Editor[O] {
	pinned := *k
	pinned.digests, pinned.accepted = digests, accepted

	return &pinned
}

// LookUpDigests returns the current digests of the images of an app or job, by reference. Those that the
// cluster cannot determine are missing. The stored object and the other fields of o do not matter.
func (k *Editor[O]) LookUpDigests(ctx context.Context, o O) (map[string]string, error) {
	plan, err := k.Plan(ctx, o, url.Values{"only_images": {"true"}})
	return plan.Images, err
}

// addDigests returns the query with the digests and accepted images of WithDigests.
func addDigests(query url.Values, digests map[string]string, accepted ...string) url.Values {
	if len(digests) == 0 && len(accepted) == 0 {
		return query
	}

	all := url.Values{"accept": accepted}
	maps.Copy(all, query)

	for _, reference := range slices.Sorted(maps.Keys(digests)) {
		all.Add("digest", reference+"@"+digests[reference])
	}

	return all
}
