package api

import "time"

// PodLog describes the logs of one pod that a node has. The pod may no longer exist.
type PodLog struct {
	Namespace string    `json:"namespace"`
	Pod       string    `json:"pod" doc:"Name of the pod."`
	UID       string    `json:"uid" doc:"UID of the pod. Pods that were replaced may have had the same name."`
	Node      string    `json:"node,omitempty" doc:"Node that has the logs."`
	App       string    `json:"app,omitempty" doc:"App of the pod."`
	Job       string    `json:"job,omitempty" doc:"Job of the pod."`
	Run       string    `json:"run,omitempty" doc:"Run of the job."`
	Revision  string    `json:"revision,omitempty" doc:"Revision of the app that the pod ran."`
	Ordinal   *int      `json:"ordinal,omitempty" doc:"Ordinal of the pod in its stateful app."`
	CreatedAt time.Time `json:"created_at" doc:"When the pod was created."`
	EndedAt   time.Time `json:"ended_at,omitzero" doc:"When the pod ended, if its node has seen that."`
}

// PodLogs is the response to a request for the logs that nodes have.
type PodLogs struct {
	Items       []PodLog `json:"items" doc:"Logs by pod, those of the newest pods first."`
	Unreachable []string `json:"unreachable,omitempty" doc:"Nodes that did not respond, so that their logs are missing."`

	NextUntil time.Time `json:"next_until,omitzero" doc:"Set if older pods were left out. Repeat the request with this value of until; some pods appear again."`
}

// LogTail is the response to GET …/pods/{name}/log-tail.
type LogTail struct {
	Log []string `json:"log,omitempty" doc:"Last log lines of the container, without the values of secrets."`

	Error *LoggedError `json:"error,omitempty" doc:"Instead of log, if a node is asked for it: an error of the last five minutes."`
}
