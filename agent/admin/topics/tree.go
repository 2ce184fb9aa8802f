package topics

import (
	"context"
	"errors"
	"math"
	"strings"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/packet"
)

// Limits of a Tree. A search finds what they leave out.
const (
	maxChildren = 200  // per node
	maxNodes    = 2000 // not counting the top level
	maxDepth    = 16   // deeper levels are part of their node's name
)

// TreeQuery selects the part of the topic tree that is visible.
type TreeQuery struct {
	// Search limits the tree to some topics. It is a topic filter if it is valid and has a wildcard, and
	// otherwise text that the topic must contain, ignoring case.
	Search   string
	Depth    int             // the number of levels that are expanded by default
	Expanded map[string]bool // by path: overrides Depth for a node
	Viewer   api.Viewer      // nil if all topics may be read
}

// Tree is the visible part of the topic tree. It counts only the topics that match the search and that the
// viewer may read.
type Tree struct {
	Node // the root, which has no name

	Searching bool      `json:"searching,omitempty"` // older records are still being read; ask again for more
	Since     time.Time `json:"since,omitzero"`      // records before this time have not been read; zero if all have
	Omitted   bool      `json:"omitted,omitempty"`   // there are too many topics, or some are too long
	Problem   string    `json:"problem,omitempty"`   // names the partitions that can't be read
}

// Node is one level of a topic. It is a topic itself if it has Last, and it may have topics below it.
type Node struct {
	Name string `json:"name"`
	Path string `json:"path"` // the levels from the root, separated by slashes

	// These include the node and all topics below it.
	Topics     int     `json:"topics"`
	Rate       float64 `json:"rate"`        // messages per second
	AgeSeconds float64 `json:"age_seconds"` // of the newest message

	Last     *Last   `json:"last,omitempty"`
	Expanded bool    `json:"expanded,omitempty"`
	Children []*Node `json:"children,omitempty"`
	More     int     `json:"more,omitempty"` // topics below an expanded node that did not fit into Children
}

// Last is a topic's last message.
type Last struct {
	api.Payload
	AgeSeconds float64 `json:"age_seconds"`
	Rate       float64 `json:"rate"`               // of this topic alone
	Retained   bool    `json:"retained,omitempty"` // the topic has a retained message, which may be an earlier one

	TimeUncertain bool `json:"time_uncertain,omitempty"` // AgeSeconds rests on a clock that was not set
}

// Tree returns the topic tree, after reading the logs for a short time. The only errors are those of ctx.
func (b *Browser) Tree(ctx context.Context, q TreeQuery) (*Tree, error) {
	select {
	case b.turn <- struct{}{}:
		defer func() { <-b.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	b.freeWhenIdle()
	ranges, unavailable := b.stored(ctx)
	if b.index != nil {
		b.index.meter.Restart()
		// A browser cancels requests all the time, which must not cost the index. This ends within catchUpTime.
		if b.index.catchUp(context.WithoutCancel(ctx), ranges) != nil {
			b.index = nil
		}
	}
	if b.index == nil {
		b.index = newIndex(&b.c, ranges)
	}
	x := b.index
	if err := x.search(ctx, time.Now().Add(searchTime)); err != nil {
		return nil, err
	}
	t, err := x.tree(ctx, &q, b.Now())
	t.Problem = problemText(errors.Join(unavailable, x.older.Skipped()))
	if x.older.Skipped() != nil && !x.searching {
		b.index = nil // the next request tries those partitions again
	}
	return t, err
}

// freeWhenIdle restarts the timer that frees the index. The caller must hold b.turn.
func (b *Browser) freeWhenIdle() {
	if b.idle != nil {
		b.idle.Reset(idleTime)
		return
	}
	b.idle = time.AfterFunc(idleTime, func() {
		b.turn <- struct{}{}
		b.index = nil
		<-b.turn
	})
}

// tree builds the Tree in one pass over the index, whose order is that of a depth-first walk.
func (idx *index) tree(ctx context.Context, q *TreeQuery, now time.Time) (t *Tree, err error) {
	const entriesPerPause = 1000
	t = &Tree{Node: Node{Expanded: true}, Searching: idx.searching, Omitted: idx.omitted}
	if reached := idx.older.Reached(); reached == math.MaxInt64 {
		t.Since = now.UTC()
	} else if reached > 0 {
		t.Since = time.UnixMilli(min(reached, now.UnixMilli())).UTC()
	}
	b := treeBuilder{query: q, now: now, retained: idx.c.Retained}
	matches := matcher(q.Search)
	visited := 0
	idx.entries.Ascend(func(e *entry) bool {
		if matches(e.topic) && mayRead(q.Viewer, e.topic) {
			b.add(&t.Node, e)
		}
		if visited++; visited%entriesPerPause == 0 {
			err = idx.meter.Pause(ctx)
		}
		return err == nil
	})
	if err != nil {
		return t, err
	}
	return t, idx.meter.Pause(ctx)
}

// matcher returns a function that applies TreeQuery.Search.
func matcher(search string) func(topic string) bool {
	switch {
	case search == "":
		return func(string) bool { return true }
	case strings.ContainsAny(search, "+#") && packet.ValidFilter(search):
		return func(topic string) bool { return packet.Match(search, topic) }
	}
	search = strings.ToLower(search)
	return func(topic string) bool { return strings.Contains(strings.ToLower(topic), search) }
}

// treeBuilder adds entries to a tree in sorted order.
type treeBuilder struct {
	query    *TreeQuery
	now      time.Time
	retained Retained
	nodes    int
}

// add counts an entry in each visible node on its path, and creates those nodes.
func (b *treeBuilder) add(root *Node, e *entry) {
	rate := e.rate(b.now)
	age := max(0, b.now.Sub(time.UnixMilli(e.time)).Seconds())
	node := root
	rest := e.topic
	hasMoreLevels := true
	for depth := 1; ; depth++ {
		if node.Topics == 0 || age < node.AgeSeconds {
			node.AgeSeconds = age
		}
		node.Topics++
		node.Rate += rate
		if !hasMoreLevels {
			node.Last = &Last{Payload: newPayload(e.preview, int(e.size)), AgeSeconds: age, Rate: rate, Retained: b.retained.Has(e.topic),
				TimeUncertain: e.isUncertain}
			return
		}
		if !node.Expanded {
			return
		}
		start := len(e.topic) - len(rest)
		name := rest
		hasMoreLevels = false
		if depth < maxDepth {
			name, rest, hasMoreLevels = strings.Cut(rest, "/")
		}
		child := b.child(node, name, e.topic[:start+len(name)], depth)
		if child == nil {
			node.More++
			return
		}
		node = child
	}
}

// child returns a node's child with the given name, or nil if there is no room for it.
func (b *treeBuilder) child(parent *Node, name, path string, depth int) *Node {
	n := len(parent.Children)
	if n > 0 && parent.Children[n-1].Name == name {
		return parent.Children[n-1]
	}
	isFull := depth > 1 && b.nodes >= maxNodes
	if isFull || n >= maxChildren {
		return nil
	}
	if depth > 1 {
		b.nodes++
	}
	expanded, isChosen := b.query.Expanded[path]
	if !isChosen {
		expanded = depth <= b.query.Depth
	}
	child := &Node{Name: name, Path: path, Expanded: expanded}
	parent.Children = append(parent.Children, child)
	return child
}
