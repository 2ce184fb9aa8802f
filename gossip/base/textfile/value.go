package textfile

import "sync"

// Value caches the result of reading a group of files, and reloads them when they change. While they are
// missing or invalid, the previous result stays in use. It is safe for concurrent use.
type Value[T any] struct {
	read func(previous T) (T, error)

	mu    sync.Mutex
	watch *Watch
	value T
	err   error
}

// NewValue returns a Value for the files in paths, ignoring empty paths. read receives the previous result,
// which is initially the zero T.
func NewValue[T any](read func(previous T) (T, error), paths ...string) *Value[T] {
	v := &Value[T]{read: read, watch: NewWatch()}
	for _, path := range paths {
		if path != "" {
			v.watch.paths = append(v.watch.paths, path)
		}
	}
	return v
}

// Get returns the last successful result, or the zero T if there has been none. The error describes the
// current files, and comes from the file system or from the read function.
func (v *Value[T]) Get() (T, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	changed, err := v.watch.Changed()
	if err != nil {
		v.err = err
	}
	if changed {
		var next T
		if next, v.err = v.read(v.value); v.err == nil {
			v.value = next
		}
	}
	return v.value, v.err
}
