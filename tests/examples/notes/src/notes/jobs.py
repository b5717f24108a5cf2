from collections import Counter
from uuid import UUID

from pydantic import BaseModel

from notes.db import Note, Session
from rmqcluster.tasks import DoNotRetry, task


class Summary(BaseModel):
    note: UUID
    words: dict[str, int]


@task(concurrency=20)
async def summarize(note: UUID) -> Summary:
    async with Session() as session:
        stored = await session.get(Note, note)
    if stored is None:
        raise DoNotRetry(f"there is no note {note}")
    return Summary(note=note, words=Counter(stored.text.lower().split()))
