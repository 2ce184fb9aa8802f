package admin

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"cistern/agent/admin/topics"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/base/fault"
)

// maxTopicQueries limits the concurrent requests for topics, each of which has its own buffers. Further ones
// wait.
const maxTopicQueries = 3

func (s *Server) topicTree(ctx context.Context, v url.Values, viewer api.Viewer) (any, error) {
	q, err := parseTreeQuery(v)
	if err != nil {
		return nil, err
	}
	q.Viewer = viewer
	return s.Topics.Tree(ctx, q)
}

func (s *Server) topicHistory(ctx context.Context, v url.Values, viewer api.Viewer) (any, error) {
	q, err := parseHistoryQuery(v, s.Topics.Now())
	if err != nil {
		return nil, err
	}
	q.Viewer = viewer
	return s.Topics.History(ctx, q)
}

// topicQuery returns a handler that authorizes and audits a query, runs it, and writes its result as JSON.
func (s *Server) topicQuery(clients audience, run func(context.Context, url.Values, api.Viewer) (any, error)) http.Handler {
	serve := func(w http.ResponseWriter, r *http.Request) {
		claim, ctx := claimFor(w, r)
		lease, err := s.topicQueries.Acquire(ctx, claim.Principal, 1, claim.Evict)
		if err != nil {
			return
		}
		defer lease.Release()
		result, err := run(ctx, r.URL.Query(), viewerOf(r))
		_ = extendWriteDeadline(ctx, w, api.WriteTimeout)
		w.Header().Set("Cache-Control", "no-store")
		webui.Respond(w, r, result, orEvicted(ctx, err))
	}
	return readMessages.require(s.auditExport(clients, "topics", webui.Wrap(http.HandlerFunc(serve))))
}

func parseTreeQuery(v url.Values) (q topics.TreeQuery, err error) {
	q.Search = v.Get("search")
	q.Expanded = map[string]bool{}
	for _, path := range v["expand"] {
		q.Expanded[path] = true
	}
	for _, path := range v["collapse"] {
		q.Expanded[path] = false
	}
	if depth := v.Get("depth"); depth != "" {
		if q.Depth, err = strconv.Atoi(depth); err != nil || q.Depth < 0 {
			return q, fault.Invalid.Errorf("bad query: depth is %q; must be a number of levels", depth)
		}
	}
	return q, nil
}

// parseHistoryQuery parses a query for a topic's messages. since may be an age, because the browser's clock
// can differ from the gateway's.
func parseHistoryQuery(v url.Values, now time.Time) (q topics.HistoryQuery, err error) {
	q.Topic = v.Get("topic")
	q.After = v.Get("after")
	q.Before = v.Get("before")
	if !record.IsTopic(q.Topic) {
		return q, fault.Invalid.Errorf("bad query: topic is %q; must be one MQTT topic, without wildcards", q.Topic)
	}
	if q.Until, err = parseTime(v, "until"); err != nil {
		return q, err
	}
	if age, err := time.ParseDuration(v.Get("since")); err == nil {
		q.Since = now.Add(-age)
		return q, nil
	}
	q.Since, err = parseTime(v, "since")
	return q, err
}

// parseTime parses a parameter in RFC 3339 format. It returns the zero time if the parameter is missing.
func parseTime(v url.Values, name string) (time.Time, error) {
	if v.Get(name) == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(time.RFC3339, v.Get(name))
	if err != nil {
		return t, fault.Invalid.Errorf("bad query: %s is %q; must be a time such as 2026-03-01T14:00:00Z", name, v.Get(name))
	}
	return t, nil
}
