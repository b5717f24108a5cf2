"""Stores and runs tasks in memory, in place of PostgreSQL, a scheduler and a worker, for the doubles in `testing`.

The methods that run tasks are generators, so that the plain double and the asyncio one can share them. They yield a
task's function with its arguments bound. The double calls it, and sends back its value or throws in its exception.
"""

import traceback
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from threading import RLock
from typing import Any

from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.tasks import calls, transactions
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.errors import StillRunning, TaskFailed
from rmqcluster.tasks.model import State
from rmqcluster.tasks.outcomes import TaskOutcome
from rmqcluster.tasks.protocol import control, values
from rmqcluster.tasks.protocol.annotations import signature_of
from rmqcluster.tasks.protocol.functions import Postpone, TaskFunction, tables
from rmqcluster.tasks.protocol.values import type_name
from rmqcluster.tasks.scheduling.rules import POSTPONED_MAX
from rmqcluster.tasks.storage.records import digits_of
from rmqcluster.tasks.storage.steps import Steps, drive
from rmqcluster.tasks.storage.submission import Submission, check_same_zone
from rmqcluster.tasks.storage.submit import TaskBatch, batch_of, check_same_task


@dataclass(slots=True)
class SubmittedTask:
    """A task that `FakeTasks` or `FakeAsyncTasks` has recorded.

    The options are as they were given. `function` is None if the task was submitted by name, and no function of that
    name has been registered.
    """

    id: str
    name: str
    function: TaskFunction[..., Any] | None
    payload: bytes
    key: str | None
    priority: str | None
    not_before: datetime | timedelta | None
    deadline: datetime | timedelta | None
    state: State = State.WAITING
    attempts: int = 0
    _output: bytes = field(default=b"", repr=False)
    _failure: TaskFailed | None = field(default=None, repr=False)
    unique_key: str | None = None

    @property
    def arguments(self) -> dict[str, Any]:
        """The arguments by name, decoded as the function will get them. Its default values are not included."""
        if self.function is None:
            raise OperationRefused(f"the function of {self.name} is unknown: register() it first, or read `payload`")
        args, kwargs = values.arguments_of(self.function, self.payload)
        return dict(zip(signature_of(self.function).parameters, args, strict=False)) | kwargs


class Recording:
    """The tasks that were submitted to one double, with the methods that stand in for those of the real client.

    A parameter named `given` is a task's id, or the beginning of one, as the caller gave it.
    """

    def __init__(self) -> None:
        self.tasks: dict[str, SubmittedTask] = {}
        self._functions: dict[str, TaskFunction[..., Any]] = {}
        self._by_key: dict[tuple[str, str | None, str | None], SubmittedTask] = {}  # name, key, unique key
        self._lock = RLock()

    def register(self, functions: Iterable[TaskFunction[..., Any]]) -> None:
        """Make these functions known by their names, also for tasks that have already been submitted."""
        with self._lock:
            self._functions.update({function.name: function for function in functions})
            for task in self.tasks.values():
                task.function = task.function or self._functions.get(task.name)

    def add(self, call: calls.Call) -> list[str]:
        """Record the tasks of a call, now or when Django commits, and return their ids."""
        for option, naive in call.submission.naive_times().items():
            check_same_zone(option, naive, naive.replace(tzinfo=UTC))  # the zone of the stack's PostgreSQL
        batch = drive(batch_of(call.submission, call.payloads), lambda _: None)
        if connections := transactions.open_transactions(call.on_commit):
            transactions.CommitSender().defer(batch, partial(self._store, call.function), connections)
            return list(batch.ids)
        return self._store(call.function, batch, {})

    def _store(
        self, function: TaskFunction[..., Any] | None, batch: TaskBatch, cancelled_by: Mapping[str, str]
    ) -> list[str]:
        """Record a batch and return its ids. If another task holds the batch's key, return that task's id instead."""
        submission = batch.submission
        with self._lock:
            holder = self._by_key.get(keys := (submission.name, submission.key, submission.unique_key))
            if holder is not None and not (submission.unique_key and holder.state.is_final):
                check_same_task(submission, batch.payloads[0], holder.id, holder.payload)
                return [holder.id]
            function = function or self._functions.get(submission.name)
            options = submission.key, submission.priority, submission.not_before, submission.deadline
            for task_id, payload in zip(batch.ids, batch.payloads, strict=True):
                task = SubmittedTask(
                    task_id, submission.name, function, payload, *options, unique_key=submission.unique_key
                )
                if task_id in cancelled_by:
                    _cancel(task, cancelled_by[task_id])
                self.tasks.setdefault(task_id, task)
                if submission.key or submission.unique_key:
                    self._by_key[keys] = task
        return batch.ids

    def find(self, task: str) -> SubmittedTask:
        """Return the task with this id, or this beginning of one. Raises WrongArgument unless exactly one matches."""
        if (digits := digits_of(transactions.submit_now(task))) in self.tasks:
            return self.tasks[digits]
        matches = [recorded for recorded in list(self.tasks.values()) if recorded.id.startswith(digits)]
        if len(matches) != 1:
            raise WrongArgument(f"{'several tasks begin' if matches else 'no task begins'} with {task}")
        return matches[0]

    def outcome(self, given: str) -> TaskOutcome:
        if held := transactions.held_outcome(given):
            return held
        task = self.find(given)
        if (failure := task._failure) is None:
            return TaskOutcome(task.id, task.state, task._output, "")
        error = ": ".join(filter(None, (failure.type, failure.message)))
        return TaskOutcome(task.id, task.state, b"", error, failure.traceback)

    def cancel(self, given: str, by: str) -> None:
        if not transactions.cancel_if_waiting(given, by):
            _cancel(self.find(given), by)

    def retry(self, given: str, by: str) -> str:
        if (task := self.find(given))._failure is None:
            raise OperationRefused(f"task {task.id} is {task.state}: only one that did not succeed can be tried again")
        submission = Submission(task.name, by, priority=task.priority, unique_key=task.unique_key)
        return self.add(calls.Call(submission, [task.payload], task.function))[0]

    def run_all(self, return_exceptions: bool) -> Steps[list[Any]]:
        """Run waiting tasks until none with a known function is left, and return their results."""
        results = []
        while due := [task for task in list(self.tasks.values()) if task.state is State.WAITING and task.function]:
            for task in due:
                results.append((yield from self.result(task.id, return_exceptions)))
        return results

    def result(self, given: str, return_exceptions: bool) -> Steps[Any]:
        """Run the task if it is waiting, and return its decoded result. Its TaskFailed is raised or returned."""
        task = yield from self.finish(given)
        if task._failure is None:
            return values.value_of(task._output, task.function)
        if return_exceptions:
            return task._failure
        raise task._failure

    def finish(self, given: str) -> Steps[SubmittedTask]:
        """Run the task if it is waiting, and return its record.

        Raises StillRunning if its function is unknown, or if the task is already running.
        """
        task = self.find(given)
        with self._lock:
            function = task.function if task.state is State.WAITING else None
            task.state = State.RUNNING if function else task.state
        if function:
            try:
                yield from _run(task, function)
            finally:
                if task.state is State.RUNNING:  # the caller was cancelled or interrupted
                    task.state = State.WAITING
        if not task.state.is_final:
            reason = "it is running" if task.function else f"register() the function of {task.name}"
            error = StillRunning(f"task {task.id} has not ended: {reason}")
            error.tasks = [task.id]
            raise error
        return task


def _cancel(task: SubmittedTask, by: str) -> None:
    if task.state.is_final:
        raise OperationRefused(f"task {task.id} is {task.state} already")
    failure = TaskFailed(task.id, State.CANCELLED, "", f"cancelled by {by}", "")
    task.state = State.CANCELLED
    task._failure = failure


def _run(task: SubmittedTask, function: TaskFunction[..., Any]) -> Steps[None]:
    """Run the task until it reaches a final state, with all its retries but without the delays between them.

    Unlike a worker, this calls no hooks and enforces no limits.
    """
    retries = int(tables([function])[function.name].get("retries", Definition(task.name).retries))
    postponements_left = POSTPONED_MAX
    failures = 0
    while task.state is State.RUNNING:
        task.attempts += 1
        token = control.RUNNING.set(
            control.CurrentTask(task.id, task.attempts, task.key or "", task.name, failures + 1)
        )
        # Only the function's own exceptions are retried, not a failure to decode its arguments or encode its result.
        is_in_function = False
        try:
            args, kwargs = values.arguments_of(function, task.payload)
            signature_of(function).bind(*args, **kwargs)
            is_in_function = True
            value = yield partial(function.function, *args, **kwargs)
            is_in_function = False
            output = values.result_of(function, value)
            if task.state is State.RUNNING:
                task.state = State.SUCCEEDED
                task._output = output
        except Exception as error:
            if isinstance(error, Postpone) and postponements_left:
                postponements_left -= 1
            elif failures < retries and is_in_function and not isinstance(error, control.DoNotRetry):
                failures += 1
            elif task.state is State.RUNNING:
                details = type_name(error), str(error), "".join(traceback.format_exception(error))
                failure = TaskFailed(task.id, State.FAILED, *details)
                task.state = State.FAILED
                task._failure = failure
        finally:
            control.RUNNING.reset(token)
