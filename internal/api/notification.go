package api

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Notifications send the problems of the cluster to webhooks.
var Notifications = &Kind[*Notification]{
	Name:    "Notification",
	Plural:  "notifications",
	Aliases: []string{"notification"},
	Scope:   Cluster,
	Doc: "Sends a message to a webhook when a problem has lasted two minutes, and again when the problem ends. It " +
		"works with Slack, Mattermost, Discord, Microsoft Teams, Google Chat, ntfy and other webhooks. The default " +
		"roles have no access to notifications, because a notification can report the problems of all namespaces.",
	Columns: []Column[*Notification]{
		{Name: "URL", Of: func(n *Notification) string { return n.Spec.URL.Secret.String() }},
		{Name: "NAMESPACES", Of: func(n *Notification) string {
			return cmp.Or(strings.Join(n.Spec.Namespaces, ","), "all")
		}},
		{Name: "HEARTBEAT", Of: func(n *Notification) string { return dash(Deref(n.Spec.Heartbeat).Secret.String()) }},
		{Name: "LAST ACCEPTED", Of: func(n *Notification) string { return Age(n.Status.SentAt) }},
		{Name: "AGE", Of: func(n *Notification) string { return Age(n.Meta.CreatedAt) }},
		{Name: "FAILURE", Of: func(n *Notification) string { return dash(Deref(n.Status.Failure()).Message) }},
	},
}

// Notification is a webhook that gets the problems of the cluster.
type Notification Declared[NotificationSpec, NotificationStatus]

// NotificationSpec declares a notification.
type NotificationSpec struct {
	URL       SecretURL  `json:"url" doc:"Webhook that gets the messages. If the URL belongs to a known chat service, messages have that service's format. Other URLs get JSON. A test message is sent when you create the notification, and when the secret with the URL changes."`
	Heartbeat *SecretURL `json:"heartbeat,omitempty" doc:"URL that the cluster calls with GET every minute. Point it at a monitoring service that alerts you when the calls stop, so that you learn when the whole cluster is down."`

	Namespaces []string `json:"namespaces,omitzero" doc:"Sends only the problems of these namespaces. A pattern such as shop-* selects the previews of shop. Problems of nodes and servers are then left out, but you get a message if one of your apps waits for a node. Default: all problems of the cluster."`
}

// Includes reports whether the problems of a namespace are sent. Those of the cluster have the namespace "".
func (s NotificationSpec) Includes(namespace string) bool {
	matches := func(entry string) bool { return MatchesNamespace(entry, namespace) }
	return s.Namespaces == nil || slices.ContainsFunc(s.Namespaces, matches)
}

// SecretURL is a URL that is stored in a secret, because it is a credential.
type SecretURL struct {
	Secret SecretRef `json:"secret" doc:"Secret that has the URL in its key url. Keep the secret in a namespace that only admins can write to, because anyone who changes it can redirect the calls."`
}

// SecretURLKey is the key of the secret that has a SecretURL.
const SecretURLKey = "url"

// Validate returns all violations.
func (s NotificationSpec) Validate() error {
	var errs Errors
	errs.Add("url.secret", s.URL.Secret.validateClusterWide())

	if s.Heartbeat != nil {
		errs.Add("heartbeat.secret", s.Heartbeat.Secret.validateClusterWide())
	}

	// A list that an expression leaves empty must not send the problems of all teams to one of them.
	if s.Namespaces != nil && len(s.Namespaces) == 0 {
		errs.Addf("namespaces", "must not be empty: name a namespace, or omit it to get all problems of the cluster")
	}

	for i, entry := range s.Namespaces {
		errs.Add(index("namespaces", i), checkNamespaceOrPattern(entry))
	}

	return errs.Err()
}

// WithDefaults returns s, which has no defaults.
func (s NotificationSpec) WithDefaults() NotificationSpec { return s }

// Reasons of notifications and their events. They can also have ReasonMissingSecret.
const (
	ReasonInvalidURL     Reason = "invalid_url"     // the secret has no URL that can be called
	ReasonDeliveryFailed Reason = "delivery_failed" // the receiver does not answer, or refuses the call
	ReasonMessageRefused Reason = "message_refused" // the receiver has accepted only a summary of the last message
)

// NotificationStatus is written by the notification controller. The next leader continues from it. Alerts has at most
// 50 problems of the cluster, 200 of namespaces, and one that says that others are left out.
type NotificationStatus struct {
	SentAt           time.Time        `json:"sent_at,omitzero" doc:"When the webhook last accepted a message. A workflow of Microsoft Teams does so before it tries to post it."`
	SentTo           string           `json:"sent_to,omitempty" doc:"UID and generation of the secret with which that message was sent."`
	URLFailure       *DeliveryFailure `json:"url_failure,omitempty" doc:"Why the webhook has not accepted the last message. The leader tries again, unless the reason is message_refused."`
	HeartbeatFailure *DeliveryFailure `json:"heartbeat_failure,omitempty" doc:"Why the last call of the heartbeat failed."`
	Alerts           []Alert          `json:"alerts,omitempty" doc:"Problems that were sent or may be sent soon, at most 251."`
}

// Failure returns why the webhook or else the heartbeat cannot be called, or nil.
func (s NotificationStatus) Failure() *DeliveryFailure {
	return cmp.Or(s.URLFailure, s.HeartbeatFailure)
}

// DeliveryFailure is why a URL cannot be called. It has no part of the URL.
type DeliveryFailure struct {
	Reason  Reason    `json:"reason" doc:"Type of the failure: missing_secret, invalid_url, delivery_failed, or message_refused if the webhook has accepted only a summary."`
	Message string    `json:"message" doc:"The reason for people."`
	Since   time.Time `json:"since,omitzero" doc:"When the calls began to fail."`
}

// Alert is a problem that a notification tracks.
type Alert struct {
	Problem Finding `json:"problem" doc:"The problem as it was or will be sent."`
	Due     bool    `json:"due,omitempty" doc:"A message about the problem waits for its delivery."`
	Sent    bool    `json:"sent,omitempty" doc:"The webhook has accepted a message about the problem, so its end gets one, too."`
	Crashes bool    `json:"crashes,omitempty" doc:"Pods have crashed, so the problem must stay away for longer to end."`

	SeenAt    time.Time `json:"seen_at,omitzero" doc:"When the leader first saw the problem."`
	ChangedAt time.Time `json:"changed_at,omitzero" doc:"Since when it is more or less severe than in its message."`
	ClearedAt time.Time `json:"cleared_at,omitzero" doc:"Since when the leader has not seen it."`
}
