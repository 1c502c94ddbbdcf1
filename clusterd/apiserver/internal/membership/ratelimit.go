package membership

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
)

// Limits for each node. Renewals bypass flow control, because their callers are authenticated late.
var (
	renewalRate = ratelimit.Rate{Burst: 30, Interval: time.Second}
	refusalRate = ratelimit.Rate{Burst: 10, Interval: time.Minute} // of events and warnings
)

// unknownKeyRate limits the renewals from one host without the current key of a node. After a restore, all
// nodes behind one NAT gateway may be such callers.
var unknownKeyRate = ratelimit.Rate{Burst: 100, Interval: 100 * time.Millisecond}

// invalidTokenRate limits the joins from one host without a valid join token.
var invalidTokenRate = ratelimit.Rate{Burst: 30, Interval: time.Second}
