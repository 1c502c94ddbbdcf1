package pod

import "sync"

// taskQueue passes functions to the goroutine that owns the state they change.
type taskQueue struct {
	mu    sync.Mutex
	tasks []func()
	wake  chan struct{} // receives a value when there are tasks
}

func newTaskQueue() *taskQueue { return &taskQueue{wake: make(chan struct{}, 1)} }

func (q *taskQueue) enqueue(task func()) {
	q.mu.Lock()
	q.tasks = append(q.tasks, task)
	q.mu.Unlock()

	select {
	case q.wake <- struct{}{}:
	default:
	}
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
