from aiohttp import web

from rmqcluster.tasks import AsyncTasks

from .jobs import download_link


async def create_app(argv: list[str]) -> web.Application:
    tasks = AsyncTasks()

    async def links(request: web.Request) -> web.Response:
        ids = await tasks.map(download_link, await request.json())
        return web.json_response(await tasks.gather(ids, timeout=600))

    app = web.Application()
    app.router.add_post("/links", links)
    app.on_cleanup.append(lambda app: tasks.close())
    return app
