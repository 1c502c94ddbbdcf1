package explain

import "github.com/clusterd/terraform-provider-clusterd/internal/api"

// Topic identifies a problem while its reason changes. An app that goes from degraded to unavailable has one incident,
// not two.
type Topic struct {
	object api.Ref
	reason api.Reason
}

// TopicOf returns the topic of a problem.
func TopicOf(p api.Problem) Topic {
	switch p.Reason {
	case api.ReasonAppDegraded, api.ReasonNoPrimary, api.ReasonRolloutFailed:
		return Topic{p.Object, api.ReasonAppUnavailable}
	case api.ReasonNodeNotReady, api.ReasonNodeDegraded:
		return Topic{p.Object, api.ReasonNodeDown}
	case api.ReasonBackupOverdue:
		return Topic{p.Object, api.ReasonBackupFailed}
	case api.ReasonJobStuck:
		return Topic{p.Object, api.ReasonJobFailed}
	case api.ReasonCertificateExpiring:
		return Topic{p.Object, api.ReasonCertificateNotIssued}
	}

	return Topic{p.Object, p.Reason}
}

// IsOutage reports whether a problem is among the worst of its topic.
func IsOutage(p api.Problem) bool {
	return p.Reason == api.ReasonAppUnavailable || p.Reason == api.ReasonNoPrimary || p.Reason == api.ReasonNodeDown
}
