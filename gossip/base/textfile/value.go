package textfile

import "sync"

// Value is the result of reading a group of files. It reads them again when they have changed. While they are missing or
// have errors, the former result stays in use. It is safe for concurrent use.
type Value[T any] struct {
	read func(former T) (T, error)

	mu    sync.Mutex
	watch *Watch
	value T
	err   error
}

// NewValue returns the Value of the files in paths; empty paths are left out. read gets the former result, at first the
// zero T.
func NewValue[T any](read func(former T) (T, error), paths ...string) *Value[T] {
	v := &Value[T]{read: read, watch: NewWatch()}
	for _, path := range paths {
		if path != "" {
			v.watch.paths = append(v.watch.paths, path)
		}
	}
	return v
}

// Get returns the last result without an error, or the zero T if there was none. The error is that of the present files.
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
