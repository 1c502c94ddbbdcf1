package provider

import (
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// SetLocation makes a configured provider work for the state in another directory.
func (s *Server) SetLocation(dir string) { s.provider.cluster.location = dir }

// DeclareLost makes a configured provider work as with CLUSTERD_LOST_CLUSTER and CLUSTERD_LOST_STATE.
func (s *Server) DeclareLost(clusterID, stateID string) {
	s.provider.cluster.lostID = clusterID
	s.provider.cluster.lostStates = stateID
}

// MissDeadline makes a configured provider go on as if the cluster had not answered a check of the plan in time.
func (s *Server) MissDeadline() {
	s.provider.cluster.unreachable = api.Errorf(api.Unready, "no response")
}

// ShareClient makes a configured provider use the client of another one, and thus its connection.
func (s *Server) ShareClient(other *Server) {
	s.provider.cluster.client = other.provider.cluster.client
	s.provider.cluster.identity.Store(other.provider.cluster.identity.Load())
}

// Disconnect closes the idle connections of the provider, which the end of its process does otherwise.
func (s *Server) Disconnect() {
	if s.provider.cluster.hasClient() {
		s.provider.cluster.client.Close()
	}
}

// UseClient makes a configured provider call a cluster in this process.
func (s *Server) UseClient(c *client.Client) { s.provider.cluster.client = c }
