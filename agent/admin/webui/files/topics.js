// The topic tree. The server sends only the part that is visible; see the Go package agent/admin/topics.

import {choice, choose, setLink, topicChoice} from './address.js'
import {markCurrent} from './age.js'
import {field, fill, list, setText, showText} from './dom.js'
import {get, repeat} from './server.js'
import * as human from './human.js'
import {preview} from './payload.js'
import {findTopic} from './search.js'
import {showTopic} from './topic.js'

const interval = 1000   // milliseconds
const allLevels = 99
const fewTopics = 60    // up to this many, the whole tree is expanded at first
const maxToggled = 100  // the branches that the user has expanded or collapsed; older choices are forgotten

const section = document.getElementById('topics')
const form = section.querySelector('form')
const byName = new Intl.Collator(undefined, {numeric: true}) // press-2 before press-10

let depth = allLevels   // that is expanded by default
let isDepthChosen = false
let update              // runs at once after a choice
let entered             // identifies the last Enter in the search, while that is still wanted

// By path: whether the user has expanded a branch. Those of the whole tree outlast a search.
const toggledInTree = new Map(), toggledInSearch = new Map()
const toggled = () => form.search.value.trim() ? toggledInSearch : toggledInTree

export function showTopics(isShown) {
  const wasHidden = section.hidden
  section.hidden = !isShown
  showTopic(isShown ? choice('topic') : null)
  markChosen()
  if (!isShown || !wasHidden) return
  if (update) update()
  else update = repeat(interval, load)
}

form.search.addEventListener('input', () => {
  toggledInSearch.clear()
  forgetEnter()
  update()
})
addEventListener('hashchange', forgetEnter)

// Enter opens a topic, even if the tree does not reach back to it.
form.addEventListener('submit', async event => {
  event.preventDefault()
  const search = form.search.value.trim(), isWanted = () => entered === event
  if (!search) return
  entered = event
  showText(field(section, 'entered'), 'Searching…')
  try {
    const topic = await findTopic(search, await get('topics', {search, depth: allLevels}), isWanted)
    if (!isWanted()) return
    if (topic === undefined) showText(field(section, 'entered'), 'No topic has exactly this name.')
    else choose(topicChoice(topic))
  } catch (error) {
    if (isWanted()) showText(field(section, 'entered'), `The search has failed: ${error.message}`)
  }
})

function forgetEnter() {
  entered = undefined
  showText(field(section, 'entered'))
}

async function load() {
  if (section.hidden) return
  const search = form.search.value.trim()
  const paths = expanded => [...toggled()].filter(([, is]) => is === expanded).map(([path]) => path)
  try {
    const tree = await get('topics', {search, depth: search ? allLevels : depth, expand: paths(true), collapse: paths(false)})
    if (search !== form.search.value.trim()) return
    if (!search && !isDepthChosen && tree.topics > fewTopics) {
      depth = tree.children.length === 1 ? 1 : 0
      isDepthChosen = true
      return void update()
    }
    isDepthChosen ||= !search && !tree.searching && tree.topics > 0 // the tree must not collapse while someone is reading it
    show(tree, search)
    if (tree.searching) update()
  } catch (error) {
    showText(field(section, 'error'), `The topics can't be shown: ${error.message}`)
  }
}

// rows returns the visible nodes below a node, in the order of the page.
function rows(parent, level) {
  const all = (parent.children ?? []).sort((a, b) => byName.compare(a.name, b.name)).flatMap(node => [{...node, level}, ...rows(node, level + 1)])
  return parent.more ? [...all, {path: parent.path, level, omitted: parent.more}] : all
}

function show(tree, search) {
  list(section.querySelector('.tree'), rows(tree, 0), row => `${row.level} ${Boolean(row.omitted)} ${row.path}`, 'topic-row', showRow)
  markChosen()
  markCurrent(section, interval)
  setText(field(section, 'count'), human.count(tree.topics))
  showText(field(section, 'error'), tree.problem && `Some messages can't be read: ${tree.problem}`)
  const since = tree.since && human.moment(tree.since)
  showText(field(section, 'note'), [
    !tree.topics && !tree.searching && (search ? 'No topic matches.' : 'There are no messages that you may read. Publish one, and it appears here.'),
    tree.searching && `Reading older messages${since ? `, now at ${since}` : ''}…`,
    !tree.searching && tree.omitted && 'Some topics are missing, because there are too many or their names are too long.',
    !tree.searching && since && `The tree has retained topics, and those with a message since ${since}.`,
    !tree.searching && (since || tree.omitted) && 'To open another one, type its name and press Enter.',
  ].filter(Boolean).join(' '))
}

function showRow(item, node) {
  const {last} = node
  const isBranch = node.topics > (last ? 1 : 0)
  item.style.setProperty('--level', Math.min(node.level, 10))
  item.classList.toggle('omitted', Boolean(node.omitted))

  const toggle = item.querySelector('button'), name = field(item, 'name')
  toggle.hidden = !isBranch
  toggle.ariaExpanded = Boolean(node.expanded)
  toggle.ariaLabel = `Topics below ${node.path}`
  toggle.onclick = () => {
    const choices = toggled()
    choices.delete(node.path) // so that it is the newest
    choices.set(node.path, !node.expanded)
    if (choices.size > maxToggled) choices.delete(choices.keys().next().value)
    update()
  }
  item.onclick = ({target}) => target.closest('a[href], button') || (last ? name : toggle).click()
  if (last) setLink(name, topicChoice(node.path))
  else name.removeAttribute('href')
  item.dataset.topic = last ? node.path : ''

  const figures = last ?? (node.expanded ? undefined : node)
  fill(item, {
    name: node.omitted ? `${human.count(node.omitted)} more; search to find them` : node.name || '(empty level)',
    value: last ? preview(last) : isBranch && !node.expanded ? human.plural(node.topics, 'topic') : '',
    age: figures && !node.omitted ? human.timeOf(figures, `${human.seconds(figures.age_seconds)} ago`) : '',
    rate: figures?.rate ? rate(figures.rate) : '',
  })
  field(item, 'retained').hidden = !last?.retained
}

// rate returns messages per second in the unit that suits them: 4.0 msg/s, 2.0 msg/min.
function rate(perSecond) {
  const [factor, unit] = [[1, 's'], [60, 'min'], [3600, 'h']].find(([factor]) => perSecond * factor >= 0.45) ?? [86_400, 'day']
  return `${human.rate(perSecond * factor)} msg/${unit}`
}

function markChosen() {
  for (const item of section.querySelector('.tree').children) {
    item.ariaCurrent = item.dataset.topic && item.dataset.topic === choice('topic') ? 'true' : null
  }
}
