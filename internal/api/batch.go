package api

import "encoding/json"

// MaxRequest is the maximum size of a request with an object or a batch, in bytes of JSON. Every valid spec fits,
// although JSON has six bytes for a control character, so users meet only the limits that count their own bytes.
const MaxRequest = 8 << 20

// MaxBatchWrites is the maximum number of writes in one batch. It keeps the resulting
// transaction, which also reads and writes other keys, within the limit of the store.
const MaxBatchWrites = 500

// Batch is the body of POST /v1/batch. If all preconditions hold, all writes are made in one
// transaction, otherwise none.
type Batch struct {
	Preconditions []BatchPrecondition `json:"preconditions,omitempty" doc:"Conditions that must hold, or nothing is written."`
	Writes        []BatchWrite        `json:"writes" doc:"At most 500 writes, made in order. Each sees the effects of the previous ones."`
}

// BatchPrecondition is a condition on one object. Fields that are not set are not checked.
type BatchPrecondition struct {
	Ref        Ref    `json:"ref"`
	Absent     bool   `json:"absent,omitempty" doc:"The object must not exist."`
	UID        string `json:"uid,omitempty" doc:"The object must have this UID."`
	Generation int64  `json:"generation,omitempty" doc:"The object must have this generation."`
	Revision   int64  `json:"revision,omitempty" doc:"The object must have this revision."`
}

// BatchWrite is one write. Exactly one field must be set, except rollout, which accompanies
// put.
type BatchWrite struct {
	Create  json.RawMessage `json:"create,omitempty" doc:"A whole object. It must not exist yet."`
	Put     json.RawMessage `json:"put,omitempty" doc:"A whole object. It is created, or its spec and labels are replaced."`
	Rollout int64           `json:"rollout,omitempty" doc:"Only with put of an app: number of an earlier rollout. The app gets the image digests of that rollout."`
	Status  json.RawMessage `json:"status,omitempty" doc:"A whole object whose status is stored."`
	Delete  *BatchDelete    `json:"delete,omitempty"`
	Bind    *Binding        `json:"bind,omitempty" doc:"Assigns a pod to a node. Fails if the pod does not fit there."`

	CreatePods *BatchPods `json:"create_pods,omitempty" doc:"Creates pods that differ only in name, UID and node. Only controllers may use it."`
}

// BatchPods is a set of new pods that differ only in name, UID and node.
type BatchPods struct {
	Template json.RawMessage `json:"template" doc:"One of the pods, without UID and node."`
	Pods     []BatchPod      `json:"pods"`
}

// BatchPod has the fields of one pod that differ from the template of BatchPods.
type BatchPod struct {
	Name string `json:"name"`
	UID  string `json:"uid"`
	Node string `json:"node,omitempty" doc:"Node to assign. The batch fails if the pod does not fit there."`
}

// BatchDelete deletes an object.
type BatchDelete struct {
	Ref   Ref    `json:"ref"`
	UID   string `json:"uid,omitempty" doc:"Delete only the object with this UID. If it no longer exists, the delete succeeds without effect."`
	Final bool   `json:"final,omitempty" doc:"Remove an object that is being deleted, instead of marking it for deletion."`
	Force bool   `json:"force,omitempty" doc:"Like the parameter force of a single deletion."`
}

// Binding assigns a pod to a node. A pod is assigned only once.
// With Lender, the UID of another pod, it borrows the CPU and memory which that pod has reserved.
type Binding struct {
	Namespace string `json:"namespace"`
	Pod       string `json:"pod"`
	UID       string `json:"uid"`
	Node      string `json:"node"`
	Lender    string `json:"lender,omitempty"` // see PodSpec.Lender
}

// BatchAnswer is the response to a batch that was written.
type BatchAnswer struct {
	Revision int64 `json:"revision" doc:"Revision of the transaction."`
}
