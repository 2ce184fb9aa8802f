package main

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"
)

// proxy stands between the browser and a server, and lets a test interfere with the requests of the admin API.
type proxy struct {
	*httptest.Server
	hooks sync.Map // by path: a func(*http.Request) that runs before the request is forwarded
}

func startProxy(t *testing.T, address string) *proxy {
	p := &proxy{}
	forward := &httputil.ReverseProxy{
		Rewrite:      func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: address}) },
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }, // as if the browser had connected itself
	}
	p.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if hook, ok := p.hooks.Load(r.URL.Path); ok {
			hook.(func(*http.Request))(r)
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(p.Close)
	return p
}

// before runs hook before each request for a path, until remove is called.
func (p *proxy) before(path string, hook func(*http.Request)) (remove func()) {
	p.hooks.Store("/api/v1/"+path, hook)
	return func() { p.hooks.Delete("/api/v1/" + path) }
}

// hold keeps the requests for a path waiting.
func (p *proxy) hold(path string) (release func()) {
	released := make(chan struct{})
	p.before(path, func(r *http.Request) {
		select {
		case <-released:
		case <-r.Context().Done():
		}
	})
	return func() { close(released) }
}

// drop closes the connections of the requests for a path.
func (p *proxy) drop(path string) (restore func()) {
	return p.before(path, func(*http.Request) { panic(http.ErrAbortHandler) })
}
