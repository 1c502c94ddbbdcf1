package api

import (
	"cmp"
	"fmt"
	"net"
	"strconv"
	"time"
)

// Servers are the members of the control plane.
var Servers = &Kind[*Server]{
	Name:    "Server",
	Plural:  "servers",
	Aliases: []string{"server"},
	Scope:   Cluster,
	Derived: true,
	Doc:     "A server of the control plane.",
	Columns: []Column[*Server]{
		{Name: "ADDRESS", Of: func(s *Server) string { return s.Spec.Address }},
		{
			Name: "ROLE",
			Of: func(s *Server) string {
				if s.Status.Partitioned {
					return string(s.Status.Role) + ",partitioned"
				}

				return string(s.Status.Role)
			},
		},
		{
			Name: "STORE",
			Of: func(s *Server) string {
				if s.Spec.Peer == "" {
					return "-" // the store is an external etcd
				}

				return fmt.Sprintf("%d%%", s.Status.StoreUsed*10)
			},
		},
		{Name: "SNAPSHOT", Of: func(s *Server) string { return s.Status.Snapshots.Summary() }},
		{Name: "PEER", Wide: true, Of: func(s *Server) string { return s.Spec.Peer }},
		{Name: "VERSION", Of: func(s *Server) string { return s.Status.Version }},
		{Name: "LEVEL", Wide: true, Of: func(s *Server) string { return strconv.Itoa(s.Status.Level) }},
		{Name: "AGE", Of: func(s *Server) string { return Age(s.Meta.CreatedAt) }},
		{
			Name: "MESSAGE",
			Wide: true,
			Of:   func(s *Server) string { return cmp.Or(s.Status.Message, s.Status.Snapshots.Error) },
		},
	},
}

// Server is a server of the control plane.
type Server Derived[ServerSpec, ServerStatus]

// ServerSpec is written by the server itself.
type ServerSpec struct {
	Address string `json:"address" doc:"Address of its API as host:port."`
	Gossip  string `json:"gossip,omitempty" doc:"Address of its gossip as host:port."`
	Peer    string `json:"peer,omitempty" doc:"Address of its embedded etcd as host:port, for the other servers. Empty if the cluster uses an external etcd."`
}

// Validate returns all violations.
func (s ServerSpec) Validate() error {
	var errs Errors
	if s.Address == "" {
		errs.Add("address", ErrRequired)
	}

	for path, a := range map[string]string{"address": s.Address, "gossip": s.Gossip, "peer": s.Peer} {
		if _, _, err := net.SplitHostPort(a); a != "" && err != nil {
			errs.Addf(path, "%q is not an address: use host:port", a)
		}
	}

	errs.sortByPath()

	return errs.Err()
}

// WithDefaults returns s, which has no defaults.
func (s ServerSpec) WithDefaults() ServerSpec { return s }

// ServerRole is the role of a server in the cluster.
type ServerRole string

// The roles of a server.
const (
	ServerJoining ServerRole = "joining" // was added, but has not started to serve yet
	ServerLeader  ServerRole = "leader"  // runs the scheduler and the controllers
	ServerVoter   ServerRole = "voter"   // votes in the etcd cluster
	ServerLearner ServerRole = "learner" // receives the data of the store, and has no vote yet
	ServerStandby ServerRole = "standby" // can become leader; the store is an external etcd
	ServerDead    ServerRole = "dead"    // does not answer the leader, or is cut off from the store
)

// SlowSync is the average time of an fsync above which the disk of a server is slow. etcd asks for 10 ms.
const SlowSync = 200 * time.Millisecond

// ServerStatus is written by the server itself, with two exceptions: the leader writes whether a
// server is dead, partitioned or has another time, and the server that adds a member writes that it is joining.
type ServerStatus struct {
	Role      ServerRole `json:"role,omitempty" doc:"Role in the cluster. leader: runs the scheduler and the controllers. voter: votes in the etcd cluster. learner: receives the data and has no vote yet. standby: can become leader, with an external etcd. joining: has not started to serve yet. dead: does not answer the leader, or is cut off from the store." enum:"joining,leader,voter,learner,standby,dead"`
	Message   string     `json:"message,omitempty" doc:"Why the server has no vote."`
	Version   string     `json:"version,omitempty" doc:"Version of clusterd."`
	StartedAt time.Time  `json:"started_at,omitzero" doc:"When the server started."`
	StoreUsed int        `json:"store_used,omitempty" doc:"Used share of its store in tenths, from 0 to 10. From 9 on, the store accepts only deletes and status updates."`
	Level     int        `json:"level,omitempty" doc:"Highest data format that its version supports. The cluster uses the lowest level of its servers."`
	Keys      KeyIDs     `json:"keys,omitzero" doc:"Shared keys that the server has."`

	Partitioned      bool   `json:"partitioned,omitempty" doc:"Other servers reach nodes that this one does not."`
	ClockSkew        bool   `json:"clock_skew,omitempty" doc:"Its clock differs from that of the leader by more than 5 minutes."`
	SlowDisk         bool   `json:"slow_disk,omitempty" doc:"Writes to its embedded etcd have waited more than 200 ms for the disk on average, for 90 seconds. It ends below 100 ms."`
	Throttled        string `json:"throttled,omitempty" doc:"A caller who has exhausted a limit of its API within the last minute, such as user:ci."`
	Unreadable       string `json:"unreadable,omitempty" doc:"A stored object that it cannot decode, with the cause."`
	StoreAuthorities string `json:"store_authorities,omitempty" doc:"IDs of the certificate authorities that its embedded etcd trusts, separated by commas. They are those that it had at its start."`

	Snapshots SnapshotStatus `json:"snapshots,omitzero" doc:"Scheduled snapshots of the cluster that this server saves."`
}
