from contextlib import asynccontextmanager
from typing import Annotated
from uuid import UUID

from fastapi import Body, FastAPI, Request

from notes.db import Base, Note, Session, engine
from notes.jobs import Summary, summarize
from rmqcluster.tasks import AsyncTasks


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    async with AsyncTasks() as tasks:
        yield {"tasks": tasks}
    await engine.dispose()


app = FastAPI(lifespan=lifespan)


@app.post("/notes")
async def create(text: Annotated[str, Body()]) -> UUID:
    async with Session.begin() as session:
        session.add(note := Note(text=text))
    return note.id


@app.get("/notes/{note}/summary")
async def summary(note: UUID, request: Request) -> Summary:
    tasks = request.state.tasks
    return await tasks.result(await tasks.submit(summarize, note), timeout=30)
