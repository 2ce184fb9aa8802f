package segstore

import (
	"container/list"
	"fmt"
	"sync"

	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Limits on the open files and segment indexes cached for readers.
const (
	maxOpenFiles  = 32
	maxIndexCache = 1536 << 10 // approximate, in bytes
)

// fileCache keeps recently read files open.
type fileCache struct {
	open func(name fileName) (vfs.File, error)

	mu    sync.Mutex
	files map[fileName]*cachedFile
	tick  int64
}

type cachedFile struct {
	vfs.File
	users   int
	last    int64
	evicted bool // evicted; the last user closes it
}

func newFileCache(open func(fileName) (vfs.File, error)) *fileCache {
	return &fileCache{open: open, files: map[fileName]*cachedFile{}}
}

// with calls fn with an open file.
func (c *fileCache) with(name fileName, fn func(vfs.File) error) error {
	f, err := c.acquire(name)
	if err != nil {
		return err
	}
	defer c.release(f)
	return fn(f.File)
}

func (c *fileCache) acquire(name fileName) (*cachedFile, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tick++
	f := c.files[name]
	if f == nil {
		file, err := c.open(name)
		if err != nil {
			return nil, err
		}
		if len(c.files) >= maxOpenFiles {
			c.evict()
		}
		f = &cachedFile{File: file}
		c.files[name] = f
	}
	f.users++
	f.last = c.tick
	return f, nil
}

func (c *fileCache) release(f *cachedFile) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f.users--
	if f.evicted && f.users == 0 {
		f.Close()
	}
}

// evict closes the least recently used file.
func (c *fileCache) evict() {
	var oldest fileName
	var found *cachedFile
	for name, f := range c.files {
		if found == nil || f.last < found.last {
			oldest = name
			found = f
		}
	}
	c.drop(oldest)
}

// drop removes a file from the cache and closes it once it is no longer in use.
func (c *fileCache) drop(name fileName) {
	f := c.files[name]
	if f == nil {
		return
	}
	delete(c.files, name)
	f.evicted = true
	if f.users == 0 {
		f.Close()
	}
}

// forget drops a file that is being removed or reused.
func (c *fileCache) forget(name fileName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drop(name)
}

func (c *fileCache) closeAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name := range c.files {
		c.drop(name)
	}
}

// lruCache holds the most recently used values, up to about maxBytes. The most recent value is never evicted.
type lruCache[K comparable, V any] struct {
	maxBytes int

	mu    sync.Mutex
	byKey map[K]*list.Element
	order list.List // of *lruEntry, most recently used first
	bytes int
}

type lruEntry[K comparable, V any] struct {
	key   K
	value V
	bytes int
}

func newLRUCache[K comparable, V any](maxBytes int) *lruCache[K, V] {
	return &lruCache[K, V]{maxBytes: maxBytes, byKey: map[K]*list.Element{}}
}

// get returns a value and marks it as recently used. The caller must not modify it.
func (c *lruCache[K, V]) get(key K) (V, bool) { return c.find(key, true) }

// peek is like get, but does not mark the value as recently used.
func (c *lruCache[K, V]) peek(key K) (V, bool) { return c.find(key, false) }

func (c *lruCache[K, V]) find(key K, touch bool) (value V, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	el := c.byKey[key]
	if el == nil {
		return value, false
	}
	if touch {
		c.order.MoveToFront(el)
	}
	return el.Value.(*lruEntry[K, V]).value, true
}

func (c *lruCache[K, V]) put(key K, value V, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byKey[key] != nil {
		return
	}
	c.byKey[key] = c.order.PushFront(&lruEntry[K, V]{key, value, bytes})
	c.bytes += bytes
	for c.bytes > c.maxBytes && c.order.Len() > 1 {
		c.remove(c.order.Back())
	}
}

func (c *lruCache[K, V]) drop(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if el := c.byKey[key]; el != nil {
		c.remove(el)
	}
}

func (c *lruCache[K, V]) remove(el *list.Element) {
	e := c.order.Remove(el).(*lruEntry[K, V])
	delete(c.byKey, e.key)
	c.bytes -= e.bytes
}

// indexOf returns the index of a sealed segment. The caller must not modify it.
func (s *Store) indexOf(seg *segmentInfo) (segment.Index, error) {
	if x, ok := s.indexes.get(seg.id); ok {
		return x, nil
	}
	x, err := s.loadIndex(seg)
	if err != nil {
		return nil, err
	}
	s.cacheIndex(seg.id, x)
	return x, nil
}

func (s *Store) cacheIndex(id uint64, x segment.Index) {
	partitions, batches := x.Counts()
	s.indexes.put(id, x, partitions*128+batches*24)
}

// readFooter reads the summary, or the whole footer, from the end of a segment file.
func readFooter(f vfs.File, size int64, whole bool) (segment.Footer, error) {
	tail := make([]byte, segment.PageSize)
	if _, err := f.ReadAt(tail, size-int64(len(tail))); err != nil {
		return segment.Footer{}, err
	}
	t, err := segment.ParseTrailer(tail)
	if err != nil {
		return segment.Footer{}, err
	}
	need := t.SummarySize()
	parse := segment.ParseSummary
	if whole {
		need = t.Size()
		parse = segment.ParseFooter
	}
	if need > size {
		return segment.Footer{}, fmt.Errorf("segment footer needs %d bytes, but the file has only %d", need, size)
	}
	if need > int64(len(tail)) {
		tail = make([]byte, need)
		if _, err := f.ReadAt(tail, size-need); err != nil {
			return segment.Footer{}, err
		}
	}
	return parse(tail)
}
