//go:build linux

package proxy

import (
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// Clean removes the tables of services from the machine's firewall.
func Clean() error {
	return errors.Join(nft.Remove(nft.IPv4.Table, tableName), nft.Remove(nft.IPv6.Table, tableName))
}
