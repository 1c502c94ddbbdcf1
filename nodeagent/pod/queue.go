package pod

import (
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// taskQueue passes functions to the goroutine that owns the state they change.
type taskQueue struct {
	mu    sync.Mutex
	tasks []func()
	wake  wait.Signal // notified when there are tasks
}

func newTaskQueue() *taskQueue { return &taskQueue{wake: wait.NewSignal()} }

func (q *taskQueue) enqueue(task func()) {
	q.mu.Lock()
	q.tasks = append(q.tasks, task)
	q.mu.Unlock()

	q.wake.Notify()
}

// runTasks runs all queued tasks. Only the owner of the state may call it.
func (q *taskQueue) runTasks() {
	q.mu.Lock()
	tasks := q.tasks
	q.tasks = nil
	q.mu.Unlock()

	for _, task := range tasks {
		task()
	}
}
