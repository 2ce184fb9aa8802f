package users

import (
	"fmt"
	"sync"

	"cistern/gossip/base/textfile"
)

// WatchedFile is a password file that is read again when it has changed. It implements Directory.
type WatchedFile struct {
	path string

	mu      sync.Mutex
	file    *File
	watch   *textfile.Watch
	readErr error // while it is set, file keeps the last content
}

// Watch reads a password file. The error is fs.ErrNotExist if there is none.
func Watch(path string) (*WatchedFile, error) {
	w := &WatchedFile{path: path, file: &File{}, watch: textfile.NewWatch(path)}
	_, err := w.current()
	return w, err
}

// current returns the last content that could be read, and why the file can't be read now. The content is the same pointer
// until the file is read again, which happens at most once a second.
func (w *WatchedFile) current() (*File, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	changed, err := w.watch.Changed()
	if changed {
		var f *File
		if f, err = Open(w.path); err == nil {
			w.file, w.readErr = f, nil
		}
	}
	if err != nil {
		w.readErr = fmt.Errorf("password file: %w", err)
	}
	return w.file, w.readErr
}

// Get implements Directory.
func (w *WatchedFile) Get(name string) (hash string) {
	f, _ := w.current() // Problem reports the error
	return f.Get(name)
}

// Problem implements Directory.
func (w *WatchedFile) Problem() error {
	f, err := w.current()
	if err != nil {
		return fmt.Errorf("%w; until it can be read again, its last content applies", err)
	}
	return f.Problem()
}
