// What Enter in the search for a topic opens.

import {get} from './server.js'

// findTopic returns the topic that a search names, or else the only one that it matches, or else undefined. tree is the
// server's response to the search. It stops when isWanted returns false.
export async function findTopic(search, tree, isWanted) {
  const all = nodes(tree), topics = all.filter(node => node.last).map(node => node.path)
  if (topics.includes(search)) return search
  const isIndexPartial = tree.since || tree.omitted || tree.problem
  const isComplete = !isIndexPartial && all.every(node => !node.more)
  const mayBeName = search && !/[+#]/.test(search)
  if (!isComplete && mayBeName && await isStored(search, isWanted)) return search
  return tree.topics === 1 ? topics[0] : undefined
}

function nodes(parent) {
  return [parent, ...(parent.children ?? []).flatMap(nodes)]
}

// isStored searches all logs for a message on a topic.
async function isStored(topic, isWanted) {
  let before
  do {
    const page = await get('topics/messages', {topic, before})
    if (page.messages.length) return true
    before = page.next
  } while (before && isWanted())
  return false
}
