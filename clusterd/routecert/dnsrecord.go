package routecert

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// DNSRecord is the TXT record of a DNS-01 challenge. It has the settings with which it was published, so that it
// can be removed after they have changed.
type DNSRecord struct {
	Name      string       `json:"name"` // without a dot at the end
	Value     string       `json:"value"`
	Zone      api.ACMEZone `json:"zone"`
	Resolvers []string     `json:"resolvers,omitempty"`
	CreatedAt time.Time    `json:"created_at"`
}

// ID distinguishes the record from all others.
func (r DNSRecord) ID() string { return r.Value + "@" + r.Name }
