// The user's choices, such as the tab, the topic and its range. They live in the page's address, so that no redraw, reload
// or bookmark forgets them. Every change causes a hashchange event.

const links = new WeakMap() // the changes that each link makes

// choice returns a value of the page's address, or null.
export function choice(name) {
  return new URLSearchParams(location.hash.slice(1)).get(name)
}

// changed returns the page's address with changes, such as {site: 'plant-7'}. An empty value removes a choice.
// The field and the range belong to their topic.
function changed(changes) {
  const choices = new URLSearchParams(location.hash.slice(1))
  const leavesTopic = 'topic' in changes && changes.topic !== choices.get('topic')
  for (const [name, value] of Object.entries({...leavesTopic && {field: '', range: '', until: ''}, ...changes})) {
    if (value) choices.set(name, value)
    else choices.delete(name)
  }
  return `#${choices}`
}

// choose changes the page's address. With replace, the browser's Back button skips the previous one.
export function choose(changes, {replace = false} = {}) {
  history[replace ? 'replaceState' : 'pushState'](null, '', changed(changes)) // an empty location.hash would scroll to the top
  dispatchEvent(new Event('hashchange'))
}

// setLink makes a link change some choices, and keep the others.
export function setLink(a, changes) {
  links.set(a, changes)
  a.href = changed(changes)
}

// topicChoice returns the changes that open a topic, or close it for undefined.
export function topicChoice(topic) {
  return {tab: 'topics', topic, device: '', user: ''}
}

addEventListener('hashchange', () => {
  for (const a of document.links) if (links.has(a)) a.href = changed(links.get(a))
})
