package apiserver

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	teamsStore     = `{"spec":{"backup":{"to":"s3:https://s3.test/b","secret":{"name":"backup"}}}}`
	platformsStore = `{"spec":{"backup":{"to":"s3:https://s3.test/b/","secret":{"namespace":"ops","name":"backup"}}}}`
)

func TestNamespaceBackupLeavesOutNoVolumeInSilence(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const (
			shop     = "/v1/namespaces/shop"
			disk     = `{"spec":{"size":"1Gi","driver":{"name":"cloud"}}}`
			accepted = `{"spec":{"size":"1Gi","driver":{"name":"cloud"},"backup":{"enabled":false}}}`
		)

		put(t, s, shop, `{"spec":{}}`, 201)
		put(t, s, shop+"/volumes/before", disk, 201)
		wantResponse(t, s, ann, "PUT", shop, teamsStore, 422, "CSI volumes: before")

		put(t, s, shop+"/volumes/before", accepted, 200)
		put(t, s, shop, teamsStore, 200)

		wantResponse(t, s, ann, "PUT", shop+"/volumes/before", disk, 422, "backup = { enabled = false }")
		wantResponse(t, s, ann, "PUT", shop+"/volumes/after", disk, 422, "backup = { enabled = false }")
		put(t, s, shop+"/volumes/after", accepted, 201)
	})
}

func TestNoTeamReadsTheKeysOfASharedStore(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const shop, blog = "/v1/namespaces/shop", "/v1/namespaces/blog"

		put(t, s, shop, teamsStore, 201)
		wantResponse(t, s, system, "PUT", blog, teamsStore, 422, "deployers of namespace blog")
		wantResponse(t, s, system, "PUT", blog, platformsStore, 422, "deployers of namespace shop")

		put(t, s, shop, platformsStore, 200)
		put(t, s, blog, platformsStore, 201)
		wantResponse(t, s, system, "PUT", shop, teamsStore, 422, "deployers of namespace shop")
	})
}
