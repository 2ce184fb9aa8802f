package fanout

import "strings"

// tree is a trie of subscriptions, keyed by the levels of their filters. The time to find a topic's
// subscribers therefore does not depend on the number of other subscriptions.
type tree struct {
	root treeNode
	size int // number of subscriptions
}

// treeNode is one filter level in the trie. Most nodes have at most one child and so need no map.
type treeNode struct {
	plus, hash *treeNode
	name       string // level name of the only child
	only       *treeNode
	children   map[string]*treeNode // used if there are several children
	subs       *subscription        // head of the linked list of subscriptions whose filter ends here
}

func (n *treeNode) child(level string) *treeNode {
	switch {
	case level == "+":
		return n.plus
	case level == "#":
		return n.hash
	case n.only != nil && n.name == level:
		return n.only
	}
	return n.children[level]
}

func (n *treeNode) add(level string) *treeNode {
	child := &treeNode{}
	switch {
	case level == "+":
		n.plus = child
	case level == "#":
		n.hash = child
	case n.only == nil && n.children == nil:
		n.name = level
		n.only = child
	default:
		if n.children == nil {
			n.children = map[string]*treeNode{n.name: n.only}
			n.name = ""
			n.only = nil
		}
		n.children[level] = child
	}
	return child
}

func (n *treeNode) drop(level string) {
	switch {
	case level == "+":
		n.plus = nil
	case level == "#":
		n.hash = nil
	case n.only != nil:
		n.name = ""
		n.only = nil
	default:
		delete(n.children, level)
		if len(n.children) == 0 {
			n.children = nil
		}
	}
}

func (n *treeNode) isEmpty() bool {
	hasNamedChild := n.only != nil || n.children != nil
	hasWildcardChild := n.plus != nil || n.hash != nil
	return n.subs == nil && !hasNamedChild && !hasWildcardChild
}

// insert adds sub under its filter.
func (t *tree) insert(sub *subscription) {
	n := &t.root
	for level := range strings.SplitSeq(sub.Filter, "/") {
		child := n.child(level)
		if child == nil {
			child = n.add(level)
		}
		n = child
	}
	sub.next = n.subs
	n.subs = sub
	t.size++
}

// remove removes sub and prunes the nodes that become empty.
func (t *tree) remove(sub *subscription) {
	t.root.remove(sub, sub.Filter, true)
	t.size--
}

// remove removes sub from the subtree at n. rest holds the remaining levels of its filter, and hasRest is
// false after the last one.
func (n *treeNode) remove(sub *subscription, rest string, hasRest bool) {
	if hasRest {
		level, after, found := strings.Cut(rest, "/")
		if child := n.child(level); child != nil {
			child.remove(sub, after, found)
			if child.isEmpty() {
				n.drop(level)
			}
		}
		return
	}
	for at := &n.subs; *at != nil; at = &(*at).next {
		if *at == sub {
			*at = sub.next
			sub.next = nil
			return
		}
	}
}

// match appends the subscriptions whose filter matches topic. A wildcard at the first level never
// matches a topic that starts with $.
func (t *tree) match(dst []*subscription, topic string) []*subscription {
	if !strings.HasPrefix(topic, "$") {
		return t.root.match(dst, topic, true)
	}
	first, rest, hasRest := strings.Cut(topic, "/")
	if n := t.root.child(first); n != nil {
		return n.match(dst, rest, hasRest)
	}
	return dst
}

func (n *treeNode) match(dst []*subscription, rest string, hasRest bool) []*subscription {
	if n.hash != nil {
		dst = n.hash.appendSubs(dst)
	}
	if !hasRest {
		return n.appendSubs(dst)
	}
	level, after, found := strings.Cut(rest, "/")
	if child := n.child(level); child != nil && level != "+" && level != "#" {
		dst = child.match(dst, after, found)
	}
	if n.plus != nil {
		dst = n.plus.match(dst, after, found)
	}
	return dst
}

func (n *treeNode) appendSubs(dst []*subscription) []*subscription {
	for sub := n.subs; sub != nil; sub = sub.next {
		dst = append(dst, sub)
	}
	return dst
}

// walk calls visit for each subscription at or below n, which may be nil.
func (n *treeNode) walk(visit func(*subscription)) {
	if n == nil {
		return
	}
	for sub := n.subs; sub != nil; sub = sub.next {
		visit(sub)
	}
	for _, child := range []*treeNode{n.plus, n.hash, n.only} {
		child.walk(visit)
	}
	for _, child := range n.children {
		child.walk(visit)
	}
}
