// What is wrong and what to do: a box for each cause. Notes are at the end of the page.

import {field, fill, list, setProse, setText} from './dom.js'
import * as human from './human.js'

const copiedTime = 2000 // milliseconds for which the button says that it has copied

const notes = document.getElementById('notes')

export function showProblems(view) {
  const isNote = p => p.severity === 'info'
  list(document.getElementById('problems'), view.problems.filter(p => !isNote(p)), p => p.code, 'problem', showProblem)
  list(notes.querySelector('ul'), view.problems.filter(isNote), p => p.code, 'problem', showProblem)
  const count = view.problems.filter(isNote).length
  setText(notes.querySelector('summary'), human.plural(count, 'note'))
  notes.hidden = !count
}

function showProblem(item, problem) {
  item.dataset.severity = problem.severity
  fill(item, {headline: problem.headline, age: problem.seconds < 0 ? '' : `for ${human.seconds(problem.seconds)}`})
  const details = item.querySelector('.details')
  const lines = [...problem.details, ...(problem.consequences ?? []).flatMap(c => [`As a result, ${c.headline}.`, ...c.details])]
  details.hidden = !lines.length
  setProse(details.firstElementChild, lines[0] ?? '') // clipped to one line until it is opened
  list(details.lastElementChild, lines.slice(1), (_, i) => i, 'line', setProse)
  setProse(field(item, 'hint'), problem.hint)
  const command = field(item, 'command')
  setText(command, problem.command)
  command.parentElement.hidden = !problem.command
  command.nextElementSibling.onclick = event => copy(command, event.target)
}

// copy puts a command on the clipboard. Browsers allow that only with HTTPS, or at localhost. Elsewhere it selects the command.
async function copy(command, button) {
  try {
    await navigator.clipboard.writeText(command.textContent)
    setText(button, 'Copied')
  } catch {
    getSelection().selectAllChildren(command)
    setText(button, 'Selected')
  }
  setTimeout(() => setText(button, 'Copy'), copiedTime)
}
