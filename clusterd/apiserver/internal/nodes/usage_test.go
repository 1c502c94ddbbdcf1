package nodes

import (
	"testing"
	"time"
)

func TestUsageCacheForgetsUnreadNodes(t *testing.T) {
	var c usageCache
	c.get("recent")
	c.get("removed").readAt = time.Now().Add(-time.Hour)
	c.get("new")

	if len(c.byNode) != 2 || c.byNode["removed"] != nil {
		t.Errorf("got %v, want recent and new", c.byNode)
	}
}
